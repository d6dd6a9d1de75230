package netlab

import "testing"

func TestBlockDropsOnePort(t *testing.T) {
	h1, h2 := startPair(t)
	serve(t, h2, "10.77.0.12:5432")
	serve(t, h2, "10.77.0.12:9000")
	serve(t, h1, "10.77.0.11:5432")
	for name, drop := range map[string]func(*Host, int) (*Block, error){"requests": h1.BlockRequests, "replies": h1.BlockReplies} {
		block, err := drop(h2, 5432)
		must(t, err)
		must(t, dial(t, h1, "10.77.0.12:9000", patience))
		must(t, dial(t, h2, "10.77.0.11:5432", patience))
		if dropped, err := block.Dropped(); dropped || err != nil {
			t.Errorf("%s: Dropped() = %t, %v after other traffic", name, dropped, err)
		}
		if err := dial(t, h1, "10.77.0.12:5432", refusal); err == nil {
			t.Errorf("%s: h1 reaches the blocked port", name)
		}
		if dropped, err := block.Dropped(); !dropped || err != nil {
			t.Errorf("%s: Dropped() = %t, %v after a blocked connection", name, dropped, err)
		}
		must(t, block.Remove())
		must(t, dial(t, h1, "10.77.0.12:5432", patience))
	}
}
