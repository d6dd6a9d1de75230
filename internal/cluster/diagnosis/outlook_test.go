package diagnosis

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// checkedCluster returns a healthy cluster of the given hosts, the first of which has the primary.
func checkedCluster(hosts ...string) *Snapshot {
	s := &Snapshot{Now: testStart, Managed: true, Reports: cluster.Reports{}, State: &cluster.State{Primary: hosts[0], Timeline: 1}}
	for _, name := range hosts {
		l := &cluster.Local{Backend: name, Server: cluster.ServerStandby, Timeline: 1, Streamed: 1, Readiness: &cluster.Readiness{Age: time.Minute}}
		s.Members = append(s.Members, Member{Name: name, Votes: true})
		s.Reports[name] = cluster.Reported{At: s.Now, Report: cluster.Report{Local: l}}
		s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Role: cluster.RoleStandby})
	}
	s.State.Backends[0].Role, s.Reports[hosts[0]].Local.Server = cluster.RolePrimary, cluster.ServerPrimary
	return s
}

func addDefect(s *Snapshot, backend string, blocks cluster.Ability, peer string) {
	r := s.Reports[backend].Local.Readiness
	r.Defects = append(r.Defects, cluster.Defect{Blocks: blocks, Peer: peer, Text: "the cause", Advice: "the advice"})
}

// lackAnHour records commits up to the position 200, the first of which is an hour old.
func lackAnHour(s *Snapshot) {
	s.State.Format, s.State.MaxLoss = cluster.Format, time.Minute
	s.State.Marks.Commits = &cluster.Commits{Batches: []cluster.Batch{{End: 200}}, Seen: time.Hour, Until: time.Hour}
}

func blockPort(s *Snapshot, from, to string) {
	r := s.Reports[from]
	r.MemberLinks = append(r.MemberLinks, cluster.MemberLink{To: to, State: cluster.LinkUp, Blockage: cluster.Blockage{Of: cluster.RejectedConnection, For: time.Minute}})
	s.Reports[from] = r
}

func TestFailoverOutlook(t *testing.T) {
	three, two := []string{"h1", "h2", "h3"}, []string{"h1", "h2"}
	never := cluster.Preference{Rank: -1}
	for _, c := range []struct {
		hosts  []string
		change func(*Snapshot)
		answer Answer
		text   string
	}{
		{three, func(*Snapshot) {}, AnswerYes, "go to h2, and could lose the last commits"},
		{three, func(s *Snapshot) { s.State.Format, s.State.MaxLoss = cluster.Format, time.Minute }, AnswerYes, "without a limit until the leader has recorded"},
		{three, lackAnHour, AnswerNo, "than failover.max_loss allows"},
		{three, func(s *Snapshot) { lackAnHour(s); s.Reports["h3"].Local.End = 200 }, AnswerYes, "could lose the last commits"},
		{three, func(s *Snapshot) { s.State.Backends[1].Damage.Error = "XX001" }, AnswerYes, "go to h3"},
		{three, func(s *Snapshot) { confirmedBy(s, "h3") }, AnswerYes, "would lose no commit"},
		{three, func(s *Snapshot) { addDefect(s, "h2", cluster.CanLead, "") }, AnswerYes, "go to h3"},
		{three, func(s *Snapshot) { addDefect(s, "h1", cluster.CanFollow, "h2") }, AnswerYes, "go to h3"},
		{three, func(s *Snapshot) { addDefect(s, "h3", cluster.CanFollow, "") }, AnswerPartly, "h3 could not rejoin"},
		{three, func(s *Snapshot) { addDefect(s, "h1", cluster.CanStart, "") }, AnswerPartly, "h1 could not rejoin"},
		{three, func(s *Snapshot) { s.Members[2].Lost = true }, AnswerPartly, "the loss of the whole host h1 would need an operator"},
		{three, func(s *Snapshot) { blockPort(s, "h2", "h3") }, AnswerYes, "go to h2"},
		{three, func(s *Snapshot) { blockPort(s, "h2", "h3"); blockPort(s, "h3", "h2") }, AnswerPartly, "the whole host h1"},
		{three, func(s *Snapshot) { confirmedBy(s, "h3"); s.Members[2].Lost = true }, AnswerNo, "no running standby is known to have every commit"},
		{three, func(s *Snapshot) { s.State.Backends[1].Preference, s.State.Backends[2].Preference = never, never }, AnswerNo, "failover_priority 0"},
		{three, func(s *Snapshot) { s.State.FailoverOff = true }, AnswerNo, "turned it off"},
		{three, func(s *Snapshot) { s.Reports["h2"].Local.Readiness = nil }, AnswerUnknown, "h2 has not been checked yet"},
		{three, func(s *Snapshot) { s.State.Operation = &cluster.Operation{Kind: cluster.Switchover} }, AnswerUnknown, "a switchover is in progress"},
		{three, func(s *Snapshot) { s.Managed = false }, AnswerExternal, "Another tool"},
		{three, func(s *Snapshot) { s.Managed, s.Patroni = false, true }, AnswerExternal, "Patroni"},
		{[]string{"h1"}, func(*Snapshot) {}, AnswerNo, "no standby"},
		{two, func(s *Snapshot) { s.Indispensable = two }, AnswerPartly, "the whole host h1"},
		{two, func(*Snapshot) {}, AnswerYes, "go to h2"}, // a fence device
		{two, func(s *Snapshot) { s.FenceError = "no response" }, AnswerPartly, "the whole host h1"},
		{two, func(s *Snapshot) { confirmedBy(s, "h2"); s.State.Guarantee.Rule.Strict = true }, AnswerPartly, "commits would then wait"},
		{two, func(s *Snapshot) { addDefect(s, "h2", cluster.CanLead, "") }, AnswerNo, "h2 is not ready"},
		{[]string{"h1", "h3", "h2"}, func(s *Snapshot) { s.State.Sites = map[string]string{"h1": "east", "h2": "east", "h3": "west"} }, AnswerYes, "go to h2"},
		{three, func(s *Snapshot) { onDisk(s) }, AnswerYes, "go to h3, and would lose no commit"},
		{three, func(s *Snapshot) { onDisk(s); s.State.Disk.Current = []string{"h1"} }, AnswerNo, "lacks recent commits"},
	} {
		s := checkedCluster(c.hosts...)
		c.change(s)
		got := FailoverOutlook(*s)
		if got.Answer != c.answer || !strings.Contains(got.Text, c.text) {
			t.Errorf("got %+v, want the answer %s with %q", got, c.answer, c.text)
		}
		if want := testStart.Add(-time.Minute); got.To != "" && !got.Checked.Equal(want) {
			t.Errorf("%s: checked at %v, want %v", got.Text, got.Checked, want)
		}
	}
}

// onDisk makes h1 and h3 the hosts of a DRBD disk.
func onDisk(s *Snapshot) {
	s.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h3"}, Holder: "h1", Term: 1, Current: []string{"h1", "h3"}}
}

// TestNotReady checks which defects are problems.
func TestNotReady(t *testing.T) {
	for _, c := range []struct {
		hosts  []string
		change func(*Snapshot)
		want   []string
	}{
		{[]string{"h1", "h2"}, func(s *Snapshot) { addDefect(s, "h2", 0, "") }, nil},
		{[]string{"h1"}, func(s *Snapshot) { addDefect(s, "h1", cluster.CanLead|cluster.CanFollow, "") }, nil},
		{[]string{"h1"}, func(s *Snapshot) { addDefect(s, "h1", cluster.AllAbilities, "") }, []string{"h1: the server is not ready to restart: the cause; the advice"}},
		{[]string{"h1", "h2"}, func(s *Snapshot) {
			s.State.Backends[1].Preference = cluster.Preference{Rank: -1}
			addDefect(s, "h2", cluster.CanLead, "")
			addDefect(s, "h1", cluster.CanFollow, "h2")
		}, nil},
		{[]string{"h1", "h2", "h3"}, func(s *Snapshot) {
			addDefect(s, "h2", cluster.CanFollow, "h1")
			addDefect(s, "h2", cluster.CanFollow, "h3")
		}, []string{"h2: the server is not ready to follow another server: the cause (and likewise for 1 more); the advice"}},
	} {
		s := checkedCluster(c.hosts...)
		c.change(s)
		var got []string
		for _, f := range notReady(s) {
			got = append(got, f.Backend+": "+f.Text)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// TestPresentReason checks that the event of a shutdown does not describe the server after its condition has changed.
func TestPresentReason(t *testing.T) {
	s := checkedCluster("h1", "h2")
	s.State.Backends[1].Status = cluster.StatusDown
	s.State.Events = []cluster.Event{{Kind: cluster.EventNodeDown, Backend: "h2", Reason: "shut down"}}
	s.Observations = map[string]cluster.Observation{"h2": {At: testStart, Alive: true, Err: errors.New("no pg_hba.conf entry")}}
	if got, want := servers(s), "the server is running, but admits no member: no pg_hba.conf entry"; len(got) != 1 || got[0].Text != want {
		t.Errorf("got %+v, want %q", got, want)
	}
	s.Observations = nil
	*s.Reports["h2"].Local = cluster.Local{Backend: "h2", Server: cluster.ServerStopped, StaysStopped: true}
	if got, want := servers(s), "stays stopped: on h2, run `sudo pgproxy server start`"; len(got) != 1 || !strings.HasSuffix(got[0].Text, want) {
		t.Errorf("got %+v, want the end %q", got, want)
	}
}

// TestOnlyPromotionsProveAFailover checks that no other entry of the history counts as a successful change of the primary.
func TestOnlyPromotionsProveAFailover(t *testing.T) {
	for _, c := range []struct {
		change cluster.Change
		proves bool
	}{
		{cluster.Change{From: "h2", To: "h1", Kind: cluster.Failover}, true},
		{cluster.Change{From: "h2", To: "h1", Kind: cluster.Switchover}, true},
		{cluster.Change{From: "h1", To: "h1", Kind: cluster.Switchover}, false}, // It was given up.
		{cluster.Change{From: "h2", To: "h1"}, false},                           // Another tool has promoted h1.
		{cluster.Change{From: "h2", To: "h1", Kind: cluster.MajorUpgrade}, false},
		{cluster.Change{To: "h1"}, false},
	} {
		s, want := checkedCluster("h1", "h2"), testStart.Add(-time.Hour)
		c.change.At = testStart
		s.State.Changes = []cluster.Change{{At: want, From: "h1", To: "h2", Kind: cluster.Switchover}, c.change}
		if c.proves {
			want = testStart
		}
		if got := FailoverOutlook(*s).Proven; !got.Equal(want) {
			t.Errorf("after %+v, Proven = %v, want %v", c.change, got, want)
		}
	}
}
