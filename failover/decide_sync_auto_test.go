package failover

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// auto turns the scene into one with the default settings, in which commits wait for h2 or h3.
func (s *syncScene) auto() {
	s.configure(func(r *cluster.SyncRule) { *r = *Default().Rule() })
	s.state.Guarantee.Standbys = []cluster.GuaranteedBy{{Backend: "h2"}, {Backend: "h3"}}
	s.state.Sync = syncOf(cluster.SyncAny, 1, "h2", "h3")
}

// autoPending is like auto, but replication is still asynchronous. Both standbys have caught up.
func (s *syncScene) autoPending() {
	s.auto()
	s.state.Guarantee, s.state.Sync, s.local("h1").CaughtUp = nil, cluster.Sync{}, []string{"h2", "h3"}
}

func TestDefaultRule(t *testing.T) {
	for _, c := range []struct {
		change func(*Config)
		want   string
	}{
		{func(*Config) {}, "&{false any 1 false true} true true"},
		{func(c *Config) { c.SynchronousMethod = MethodFirst }, "&{false first 1 false true} true true"},
		{func(c *Config) { c.SynchronousSite = SiteOther }, "&{false any 1 true true} true false"},
		{func(c *Config) { c.Synchronous = SynchronousOn }, "&{false first 1 false false} false true"},
		{func(c *Config) { c.Synchronous = SynchronousStrict }, "&{true first 1 false false} false true"},
		{func(c *Config) { c.Synchronous, c.SynchronousMethod = SynchronousOn, MethodAny }, "&{false any 1 false false} false true"},
		{func(c *Config) { c.Synchronous = SynchronousOff }, "<nil> false false"},
		{func(c *Config) { c.Mode = ModeExternal }, "<nil> false false"},
		{func(c *Config) { c.Mode = ModePatroni }, "<nil> false false"},
	} {
		cfg := Default()
		c.change(&cfg)
		if got := fmt.Sprint(cfg.Rule(), cfg.AutoSynchronous(), cfg.ConfirmsAtAnySite()); got != c.want {
			t.Errorf("%+v: got %s, want %s", cfg, got, c.want)
		}
	}
	for value, want := range map[Synchronous]bool{SynchronousAuto: false, SynchronousOff: false, SynchronousOn: true, SynchronousStrict: true} {
		if value.Required() != want {
			t.Errorf("%s: Required() = %t, want %t", value, !want, want)
		}
	}
}

// choice returns the standbys that commits wait for after manageSyncStandbys, and the reason of its command.
func choice(p *pass) string {
	manageSyncStandbys(p)
	text := "asynchronous"
	if g := p.state.Guarantee; g != nil {
		text = fmt.Sprint(g.Rule.Method, g.Num, g.Names())
	}
	for _, c := range p.commands {
		if why := c.Cause.Or(c.Reason); why != "" {
			text += ": " + why
		}
	}
	return text
}

func TestAutoBegins(t *testing.T) {
	on := func(s *syncScene) { s.in.Rule = &cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1} }
	checkSyncRows(t, (*syncScene).autoPending, choice, []syncRow{
		{"both standbys have caught up", nil, "any 1 [h2 h3]"},
		{"one has", func(s *syncScene) { s.local("h1").CaughtUp = []string{"h3"} }, "any 1 [h2 h3]"},
		{"one has, and two must confirm", func(s *syncScene) { s.local("h1").CaughtUp, s.in.Rule.Standbys = []string{"h3"}, 2 }, "asynchronous"},
		{"both have a backlog", func(s *syncScene) { s.local("h1").CaughtUp = nil }, "asynchronous"},
		{"only an excluded one has caught up", func(s *syncScene) {
			s.local("h1").CaughtUp, s.backend("h3").Preference.Async = []string{"h3"}, true
		}, "asynchronous"},
		{"no standby streams", func(s *syncScene) { s.streaming(); s.local("h1").CaughtUp = nil }, "asynchronous"},
		{"a member may run 1.5.0", func(s *syncScene) { s.state.Format = cluster.Release150 }, "asynchronous"},
		{"the primary has its own list", func(s *syncScene) { s.local("h1").OwnSyncNames = true }, "asynchronous"},
		{"a member has off", func(s *syncScene) { s.report("m3", func(r *cluster.Reported) { r.Config = "off" }) }, "asynchronous"},
		{"on needs no standby that has caught up", func(s *syncScene) { on(s); s.local("h1").CaughtUp = nil }, "first 1 [h2]"},
		{
			"on replaces a list of standbys", func(s *syncScene) { on(s); s.local("h1").OwnSyncNames = true },
			"first 1 [h2]: failover.synchronous replaces the server's own synchronous_standby_names",
		},
		{"on keeps a receiver", func(s *syncScene) {
			on(s)
			s.local("h1").OwnSyncNames, s.local("h1").SyncReceivers = true, []string{"barman"}
		}, "asynchronous"},
	})
}

func TestAutoEnds(t *testing.T) {
	excluded := func(s *syncScene) { s.backend("h2").Preference.Async, s.backend("h3").Preference.Async = true, true }
	checkSyncRows(t, (*syncScene).auto, choice, []syncRow{
		{"nothing has changed", nil, "any 1 [h2 h3]"},
		{"no standby streams", func(s *syncScene) { s.streaming() }, "any 0 []: no standby is available to confirm commits"},
		{"the operator sets a list", func(s *syncScene) { s.local("h1").OwnSyncNames = true }, "asynchronous: the primary has its own synchronous_standby_names"},
		{"all standbys are excluded", excluded, "asynchronous: the cluster has no standby that failover.synchronous: auto could use"},
		{"the same while the primary is down", func(s *syncScene) { excluded(s); s.stop("h1") }, "any 1 [h2 h3]"},
		{"on overrides the operator's list", func(s *syncScene) {
			s.configure(func(r *cluster.SyncRule) { r.Auto = false })
			s.local("h1").OwnSyncNames = true
		}, "any 1 [h2 h3]"},
	})
}

// TestRestartedAgentKeepsGuarantee checks that only an agent that has looked can report a standby as disconnected.
func TestRestartedAgentKeepsGuarantee(t *testing.T) {
	blank := func(s *syncScene) { s.auto(); s.streaming() }
	unknown := func(s *syncScene) { s.local("h1").SendersUnknown = true }
	checkSyncRows(t, blank, choice, []syncRow{
		{"the agent has not looked", unknown, "any 1 [h2 h3]"},
		{"it has looked", nil, "any 0 []: no standby is available to confirm commits"},
	})
	checkSyncRows(t, blank, func(p *pass) bool { return p.disconnected(p.state.Backend("h2")) }, []syncRow{
		{"the agent has looked", func(s *syncScene) { clear(s.in.Known.Gone) }, "true"},
		{"it has not", func(s *syncScene) { clear(s.in.Known.Gone); unknown(s) }, "false"},
		{"it has not since the standby was last missing", unknown, "true"},
		{"the standby streams", func(s *syncScene) { s.streaming("h2") }, "false"},
		{"the primary is stopped", func(s *syncScene) { s.stop("h1") }, "false"},
	})
}

func TestCandidatesOfAuto(t *testing.T) {
	five := func(s *syncScene) {
		s.auto()
		s.state.Backends = append(s.state.Backends, cluster.Backend{Name: "h4", Agent: "m4"}, cluster.Backend{Name: "h5", Agent: "m5"})
	}
	sites := func(s *syncScene) {
		s.state.Sites = map[string]string{"m1": "a", "m2": "b", "m3": "b", "m4": "b", "m5": "a"}
	}
	checkSyncRows(t, five, func(p *pass) *cluster.Chosen {
		return p.selectStandbys(*p.in.Rule, "h1", []string{"h2", "h3", "h4", "h5"})
	}, []syncRow{
		{"one more than must confirm", nil, "any 1 of [h2 h3]"},
		{"two must confirm", func(s *syncScene) { s.in.Rule.Standbys = 2 }, "any 2 of [h2 h3 h4]"},
		{"the method is first", func(s *syncScene) { s.in.Rule.Method = cluster.SyncFirst }, "first 1 of [h2]"},
		{"on lists all", func(s *syncScene) { s.in.Rule.Auto = false }, "any 1 of [h2 h3 h4 h5]"},
		{"a delayed standby is last", func(s *syncScene) { s.local("h2").Delayed = true }, "any 1 of [h3 h4]"},
		{"the primary's site is first", sites, "any 1 of [h2 h5]"},
		{"on has no such order", func(s *syncScene) { sites(s); s.in.Rule.Auto, s.in.Rule.Method = false, cluster.SyncFirst }, "first 1 of [h2]"},
		{"another site must confirm", func(s *syncScene) { sites(s); s.in.Rule.OtherSite = true }, "any 1 of [h2 h3]"},
	})
}

// TestColdStartWithoutPrimary checks when a failover need not wait for a primary whose host has not returned (S4).
func TestColdStartWithoutPrimary(t *testing.T) {
	coldStart := func(s *syncScene) {
		s.auto()
		s.in.StartWait = time.Minute
		s.everyReport(func(r *cluster.Reported) { r.Up = 10 * time.Second })
		s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Alive, v.Ready, v.Seen = false, false, false })
		s.silentFor("m1", 3600)
	}
	checkSyncRows(t, coldStart, func(p *pass) bool { return p.awaitsStart(p.state.Backend("h1")) != nil }, []syncRow{
		{"both standbys are present", nil, "false"},
		{"one is missing", func(s *syncScene) { s.silentFor("m3", 3600) }, "true"},
		{"the primary was unprotected", func(s *syncScene) { s.state.Guarantee.Suspended = s.ago(100) }, "true"},
		{"a setting exempted commits", func(s *syncScene) { s.backend("h1").Status, s.backend("h1").Weakened = cluster.StatusDown, true }, "true"},
		{"the operator manages the list", (*syncScene).operatorManages, "true"},
		{"a logical slot would be lost", func(s *syncScene) { s.state.Logical = &cluster.Logical{Slots: []cluster.LogicalSlot{{Name: "feed"}}} }, "true"},
		{"the primary's member is present", func(s *syncScene) { s.silentFor("m1", 0); s.stop("h1") }, "true"},
		{"it has had no time to report", func(s *syncScene) { delete(s.in.Reports, "m1"); s.in.Since = s.in.Now }, "true"},
	})
}
