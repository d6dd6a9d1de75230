package cluster

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// updatedCluster has the primary h1 and two streaming standbys. All three are ready for their restart.
type updatedCluster struct {
	State
	reports    Reports
	h1, h2, h3 *Local
}

func newUpdatedCluster() *updatedCluster {
	c := &updatedCluster{State: State{Epoch: 9, Format: Format, Primary: "h1"}, reports: Reports{}}
	add := func(name string, role Role, server ServerState) *Local {
		l := &Local{Backend: name, Server: server, Streamed: 1, Update: &Update{Ready: true}}
		c.Backends = append(c.Backends, Backend{Name: name, Agent: name, Status: StatusUp, Role: role})
		c.reports[name] = Reported{Report: Report{Local: l}}
		return l
	}
	c.h1, c.h2, c.h3 = add("h1", RolePrimary, ServerPrimary), add("h2", RoleStandby, ServerStandby), add("h3", RoleStandby, ServerStandby)
	return c
}

// TestUpdateNeedsRelease130 checks that Apply has the same results as release 1.2.0 at that release's level.
func TestUpdateNeedsRelease130(t *testing.T) {
	for _, command := range []Command{
		{Kind: KindRestartStandby, Backend: "h3"},
		{Kind: KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}},
	} {
		for level, want := range map[int]bool{Release120: false, Release130: true} {
			c := newUpdatedCluster()
			c.Format, c.Restart, c.Backends[2].Status = level, &Restart{}, StatusWaiting
			if _, err := Apply(c.State, command); (err == nil) != want {
				t.Errorf("Apply(%v) at level %d returns %v, want success %t", command, level, err, want)
			}
		}
	}
}

func TestOutdated(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.local("h1").Update, s.local("h2").Update = &Update{}, &Update{}
	}, func(s *scene) (names []string) {
		for _, l := range s.reports().Outdated(&s.State) {
			names = append(names, l.Backend)
		}
		return names
	}, []sceneRow[[]string]{
		{"two servers run a replaced program", nil, []string{"h1", "h2"}},
		{"the primary hangs", func(s *scene) { s.local("h1").Server = ServerHung }, []string{"h2"}},
		{"the standby's agent has not reported", func(s *scene) { delete(s.members, "h2") }, []string{"h1"}},
		{"the standby runs as a second primary", func(s *scene) { s.local("h2").Server = ServerPrimary }, []string{"h1"}},
		{"the standby is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, []string{"h1"}},
		{"the standby replays a restored backup", func(s *scene) { s.local("h2").Replaying = true }, []string{"h1"}},
	})
}

// TestUpdateTookEffect begins while h2 is waiting after its restart.
func TestUpdateTookEffect(t *testing.T) {
	up := func(s *scene) { s.Backend("h2").Status = StatusUp }
	checkScenes(t, func(s *scene) {
		s.apply(Command{Kind: KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}})
	}, func(s *scene) bool { return s.reports().UpdateTookEffect(&s.State) }, []sceneRow[bool]{
		{"it runs but does not stream", nil, false},
		{"it is a delayed standby", func(s *scene) { s.local("h2").Delayed = true }, true},
		{"it is up", up, true},
		{"it is up with the old program", func(s *scene) { up(s); s.local("h2").Update = &Update{} }, false},
		{"it is recorded as up but has stopped", func(s *scene) { up(s); s.local("h2").Server = ServerStopped }, false},
		{"it has been removed", func(s *scene) { s.Backends = s.Backends[:1] }, true},
		{"it is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, true},
		{"the other DRBD host has the disk", func(s *scene) { s.shareDisk("h1", "h2") }, true},
	})
}
