package prepare

import (
	"hash/crc32"
	"strconv"
	"testing"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

func TestRules(t *testing.T) {
	rules, err := NewRules([]pool.PrepareRule{{User: "report_.*", Database: "shop", Except: []string{"FROM events"}}, {Database: "shop|blog"}})
	if err != nil {
		t.Fatal(err)
	}
	sql := []byte("SELECT * FROM events WHERE tenant = $1")
	first, second := rules.Match("report_1", "shop"), rules.Match("a_report_1", "shop")
	if !first.Excepts(sql) || second.Excepts(sql) || first.ID == second.ID {
		t.Errorf("the rules for two users are %+v and %+v", first, second)
	}
	if rules.Match("app", "shop2") != nil || rules.Covers("myblog") || !rules.Covers("blog") {
		t.Error("a pattern must match the whole name")
	}
	for _, bad := range []pool.PrepareRule{{User: "a)(b"}, {Database: "["}, {Except: []string{"*"}}} {
		if _, err := NewRules([]pool.PrepareRule{bad}); err == nil {
			t.Errorf("%+v is accepted", bad)
		}
	}
}

func hashOf(n int) uint32 { return crc32.ChecksumIEEE([]byte("SELECT " + strconv.Itoa(n))) }

// TestSights checks that only statements that repeat within one window are reported.
func TestSights(t *testing.T) {
	var s Sights
	for n := range 100_000 {
		if s.Repeats(hashOf(n), 0) {
			t.Fatalf("statement %d repeats at its first sight", n)
		}
	}
	for i := range int64(20) {
		if s.Repeats(hashOf(-1), i*int64(window)/(enoughSights-1)) {
			t.Fatal("a rare statement repeats")
		}
	}
	for i := 1; i <= 3*enoughSights; i++ {
		if got := s.Repeats(hashOf(-2), 0); got != (i >= enoughSights) {
			t.Fatalf("sight %d: %t", i, got)
		}
	}
	if s.Forget(hashOf(-2), 0); s.Repeats(hashOf(-2), 0) {
		t.Error("a forgotten statement repeats")
	}
}

// TestSightsShareSlotsBriefly checks that statements that take turns do not displace each other for good.
func TestSightsShareSlotsBriefly(t *testing.T) {
	const statements = 500
	var s Sights
	found := make(map[int]bool)
	for now := int64(0); now < 6*int64(window); now += int64(window) / enoughSights {
		for n := range statements {
			if s.Repeats(hashOf(n), now) {
				found[n] = true
			}
		}
	}
	if len(found) != statements {
		t.Errorf("%d of %d statements repeat", len(found), statements)
	}
}
