package cluster

import (
	"testing"
	"time"
)

func TestCommitsEqual(t *testing.T) {
	record := &Commits{Batches: []Batch{{100, 1}}, Ended: 1, Seen: 2, Until: 3}
	for situation, tt := range map[string]struct {
		edit func(*Commits)
		want bool
	}{
		"nothing has happened":       {func(*Commits) {}, true},
		"a transaction has ended":    {func(c *Commits) { c.Ended++ }, false},
		"a probe has succeeded":      {func(c *Commits) { c.Seen++ }, false},
		"a client has written":       {func(c *Commits) { c.Until++ }, false},
		"a batch has become shorter": {func(c *Commits) { c.Batches = []Batch{{90, 1}} }, false},
	} {
		next := *record
		if tt.edit(&next); record.Equal(&next) != tt.want {
			t.Errorf("%s: Equal = %t, want %t", situation, !tt.want, tt.want)
		}
	}
	if record.Equal(nil) || (*Commits)(nil).Equal(record) {
		t.Error("a record equals nil, want a difference")
	}
}

func TestMaxLossApplies(t *testing.T) {
	lacksAnHour := func(standby string) applyRule {
		return newApplyRule(t, func(s *State) any { return s.BeyondMaxLoss(standby, 50) != nil }).after(
			Command{Kind: KindMaxLoss, MaxLoss: time.Minute},
			Command{Kind: KindMarks, Marks: &Marks{Commits: &Commits{Batches: []Batch{{End: 100}}, Seen: time.Hour, Until: time.Hour}}})
	}
	r := lacksAnHour("h3")
	r.gives("the standby lacks an hour", true)
	r.gives("a promotion with an unknown history keeps the record", true, cmdAdopt("h2", 4))
	r.gives("replication is synchronous", false, cmdChoose(SyncFirst, 1, "h2"))
	r.onDisk().gives("the primary is on a DRBD disk", false)
	r.gives("there is no record", false, Command{Kind: KindMarks, Marks: &Marks{}})
	r.gives("a record arrives after the limit is lifted", false, Command{Kind: KindMaxLoss}, Command{Kind: KindMarks, Marks: &r.from.Marks})
	lacksAnHour("h1").gives("the last primary itself is promoted", false)
}

func TestMostWAL(t *testing.T) {
	s := State{Marks: Marks{Flushed: map[string]LSN{"h2": 200}}}
	for situation, tt := range map[string]struct {
		l    *Local
		want LSN
	}{
		"there is no report":           {nil, 200},
		"the WAL files are unknown":    {&Local{Timeline: 3, End: 100}, 200},
		"they have WAL to replay":      {&Local{Timeline: 3, End: 100, WAL: &WALExtent{Timeline: 3, High: 300}}, 300},
		"they are of another timeline": {&Local{Timeline: 3, End: 100, WAL: &WALExtent{Timeline: 4, High: 300}}, 200},
	} {
		if got := s.MostWAL("h2", tt.l); got != tt.want {
			t.Errorf("%s: MostWAL = %d, want %d", situation, got, tt.want)
		}
	}
}
