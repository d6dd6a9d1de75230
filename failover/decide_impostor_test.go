package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestImpostorIsRecorded(t *testing.T) {
	const recorded, renamed = "impostor h2", "impostor h2, which gets a new name"
	unverified := func(s *syncScene) { s.impostor().Certain = false }
	standbyDown := func(s *syncScene) {
		unverified(s)
		s.backend("h2").Status = cluster.StatusDown
	}
	checkSyncRows(t, func(s *syncScene) { s.impostor() }, syncCommandsOf(handleImpostors), []syncRow{
		{"the connection is certainly foreign", nil, renamed},
		{"commits were already at risk", func(s *syncScene) { s.state.Guarantee.Suspended = s.ago(9) }, renamed},
		{"it uses a name that no longer confirms commits", func(s *syncScene) { s.impostor().Name = "h2" }, recorded},
		{"a switchover has begun", (*syncScene).checkpointing, recorded},
		{"it is only unverified", unverified, recorded},
		{"it is unverified, and h2 is down", standbyDown, renamed},
		{"it is unverified, h2 is down, and that is recorded", func(s *syncScene) { standbyDown(s); s.state.Guarantee.Suspended = s.ago(9) }, ""},
		{"it poses as a backend that has been removed", func(s *syncScene) { s.impostor().Backend = "h4" }, ""},
	})
}

func TestImpostorVoidsObservedSync(t *testing.T) {
	certain := func(p *pass) int {
		handleImpostors(p)
		if p.waiting != "" {
			t.Errorf("a rejected command hides what the operation waits for: %s", p.waiting)
		}
		return p.state.Sync.Num
	}
	checkSyncRows(t, func(s *syncScene) { s.operatorManages(); s.impostor() }, certain, []syncRow{
		{"an impostor has confirmed commits", nil, "0"},
		{"a switchover has begun", (*syncScene).checkpointing, "1"},
	})
}

func TestImpostorCountsAsConfirming(t *testing.T) {
	pending := func(s *syncScene, awaited, streamed cluster.LSN) {
		i := s.impostor()
		i.Certain, i.Pending, i.Awaited = false, true, awaited
		s.in.Known.Streamed = map[string]cluster.LSN{"h2": streamed}
	}
	checkSyncRows(t, func(s *syncScene) { s.impostor() }, func(p *pass) bool { return len(p.confirmingImpostors()) > 0 }, []syncRow{
		{"it has confirmed commits", nil, "true"},
		{"it has confirmed none", func(s *syncScene) { s.impostor().Confirmed = false }, "false"},
		{"the agent reports on another backend", func(s *syncScene) { s.local("h1").Backend = "h4" }, "false"},
		{"the agent has not reported", func(s *syncScene) { delete(s.in.Reports, "m1") }, "false"},
		{"its verification is pending", func(s *syncScene) { pending(s, 100, 99) }, "false"},
		{"the primary dies during the verification", func(s *syncScene) { pending(s, 100, 99); s.stop("h1") }, "true"},
		{"the primary dies, and h2 has streamed the WAL", func(s *syncScene) { pending(s, 100, 100); s.stop("h1") }, "false"},
		{"the primary dies, and no WAL position can verify it", func(s *syncScene) { pending(s, 0, 100); s.stop("h1") }, "true"},
		{"the primary responds again during the failover", func(s *syncScene) { pending(s, 100, 99); s.failingOver(); s.oldPrimaryDetached() }, "true"},
	})
}

func TestStandbysGetUniqueNames(t *testing.T) {
	names := func(p *pass) string {
		renameStandbys(p)
		switch g := p.state.Guarantee; {
		case g == nil || g.Token == "":
			return "plain"
		case g.PlainNames:
			return "both"
		}
		return "unique"
	}
	changing := func(s *syncScene) { s.state.Guarantee.Token, s.state.Guarantee.PlainNames = "t", true }
	checkSyncRows(t, func(s *syncScene) { s.state.Guarantee.Token = "" }, names, []syncRow{
		{"there is no token yet", nil, "both"},
		{"the operator manages the names", (*syncScene).operatorManages, "plain"},
		{"the primary has stopped", func(s *syncScene) { s.stop("h1") }, "plain"},
		{"a switchover has begun", (*syncScene).checkpointing, "plain"},
		{"the standbys have yet to reconnect", changing, "both"},
		{"the standbys have reconnected", func(s *syncScene) { changing(s); s.local("h1").Renamed = true }, "unique"},
	})
}
