package watchdog

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestCreate founds a cluster with each kind of file, and then repeats the command.
func TestCreate(t *testing.T) {
	all := []string{"h1", "h2", "h3"}
	for name, tt := range map[string]struct {
		ownHostOnly, bootstrap bool
		running                []string
	}{
		"files from init":              {true, false, all},
		"own host only, used servers":  {true, true, all},
		"full files":                   {false, true, all},
		"full files, one host is lost": {false, true, all[1:]},
		"full files without bootstrap": {false, false, all},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, all...)
				named := map[string]string{}
				for _, m := range g.members {
					m.deps.CheckFounder = func() error { return errors.New("the server is a standby") }
					m.tune = func(c *Config) {
						if c.Bootstrap = tt.bootstrap; tt.ownHostOnly {
							c.Members = []Member{*c.member(m.name)}
							named[m.name] = c.Members[0].Address
						}
					}
				}
				g.start(tt.running...)
				h2 := g.members["h2"]
				<-time.After(5 * time.Second)
				if got := h2.Voters(); name != "full files" && len(got) > 0 {
					t.Fatalf("voters before the command = %v, want none", got)
				}
				for range 2 {
					if err := h2.Create(t.Context(), named); err != nil {
						t.Fatal(err)
					}
					if got := h2.Voters(); !slices.Equal(got, tt.running) {
						t.Fatalf("voters = %v, want %v", got, tt.running)
					}
				}
			})
		})
	}
}

func TestCreateRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		for _, m := range g.members {
			m.tune = func(c *Config) { c.Members, c.Bootstrap = []Member{*c.member(m.name)}, m.name == "h2" }
		}
		g.start("h1", "h2")
		h1 := g.members["h1"]
		g.until("h2 has a cluster", func() bool { return isReady(g.members["h2"]) })
		for other, want := range map[string]string{"h2": "h2 still has a cluster state", "h3": "h3 does not respond"} {
			if err := h1.Create(t.Context(), map[string]string{other: other + ":9000"}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Create with %s = %v, want %q", other, err, want)
			}
		}
		<-time.After(time.Second)
		if got := h1.Voters(); len(got) > 0 {
			t.Errorf("voters after the refusals = %v, want none", got)
		}
	})
}

// TestReinstalledHostFoundsNoCluster restarts a member without its state, and with a server that shows no sign of the
// other members. With two members, the one that contacts it has no leader.
func TestReinstalledHostFoundsNoCluster(t *testing.T) {
	for _, names := range [][]string{{"h1", "h2"}, {"h1", "h2", "h3"}} {
		synctest.Test(t, func(t *testing.T) {
			g := withServers(t, func(*group) {}, names...)
			h2 := g.members["h2"]
			if err := errors.Join(h2.stop(), os.RemoveAll(h2.dir)); err != nil {
				t.Fatal(err)
			}
			h2.tune, h2.deps.CheckFounder = func(c *Config) { c.Members = []Member{*c.member("h2")} }, func() error { return nil }
			h2.start()
			<-time.After(10 * time.Second)
			if got := h2.Voters(); len(got) == 1 || len(names) == 3 && len(got) != 3 {
				t.Errorf("with %v, the voters of h2 are %v, want all or, without a leader, none", names, got)
			}
		})
	}
}

func TestFirstHostFoundsCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1")
		h1 := g.members["h1"]
		h1.deps.CheckFounder = func() error { return nil }
		g.start("h1")
		g.until("h1 has a cluster", func() bool { return isReady(h1) })
	})
}

func TestRemoveKeepsMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		followers := g.followers(leader)
		dead, alive := followers[0], followers[1]
		if err := dead.stop(); err != nil {
			t.Fatal(err)
		}
		for _, m := range []*member{alive, leader} {
			if err := leader.Remove(t.Context(), m.name); err == nil || !strings.Contains(err.Error(), "no majority") {
				t.Fatalf("Remove(%s) = %v, want a refusal", m.name, err)
			}
		}
		if err := leader.Remove(t.Context(), dead.name); err != nil {
			t.Errorf("Remove of the dead member = %v, want success", err)
		}
	})
}

func TestLastKnownStateAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		want := leader.State().Primary
		for _, m := range g.running() {
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
		}
		leader.start()
		g.until("Raft runs", func() bool { return leader.node.Load() != nil })
		if shown, applied := leader.LastKnownState().Primary, leader.State().Primary; shown != want || want == "" || applied != "" {
			t.Errorf("last known primary = %q, applied primary = %q; want %q and none", shown, applied, want)
		}
	})
}
