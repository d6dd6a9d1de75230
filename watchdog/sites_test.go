package watchdog

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// withWitness returns a function that makes the named member a witness.
func withWitness(name string) func(*group) {
	return func(g *group) { g.members[name].deps.Witness, g.cfg.member(name).Witness = true, true }
}

// TestBootedSiteAwaitsTheOther boots the host of the primary behind a broken link, after the other site has taken over.
// The witness at its site has kept running.
func TestBootedSiteAwaitsTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, withWitness("w"), "h1", "h2", "w")
		h1, h2, w := g.members["h1"], g.members["h2"], g.members["w"]
		h2.propose(cluster.Command{Kind: cluster.KindSites, Sites: map[string]string{"h1": "east", "w": "east", "h2": "west"}})
		g.until("all members know the sites", func() bool { return h1.State().HasSites() && w.State().HasSites() })

		// A restart of pgproxy next to the running witness does not wait for the other site.
		h2.cutOff()
		h1.stop()
		time.Sleep(3 * time.Second)
		began := time.Now()
		h1.start()
		if h1.leases("h1"); time.Since(began) >= testStartWait {
			t.Errorf("h1 has a lease %v after a restart, want less than %v", time.Since(began), testStartWait)
		}

		h1.stop()
		h2.mustTakeOver()
		if err := os.WriteFile(filepath.Join(h1.dir, votedBootFile), []byte("an earlier boot"), 0o600); err != nil {
			t.Fatal(err)
		}
		for range 2 { // a restart during the wait does not shorten it
			h1.stop()
			h1.start()
			neverLeases(2*testStartWait, h1, w)
		}
		if s := h1.Status(t.Context()); s.AwaitedSite != "west" || !slices.Equal(s.Awaited, []string{"h2"}) {
			t.Errorf("h1 waits for %q at the site %q, want h2 at west", s.Awaited, s.AwaitedSite)
		}
		w.node.Load().log.last.Store(new(time.Now())) // a delayed entry of the old leader is no sign of a split
		g.network.heal()
		g.united(3)
	})
}

// TestRemovedWitnessHandsOver removes a witness that is the leader. Another member must lead by the time that the
// removal is complete, so that no election timeout has to pass.
func TestRemovedWitnessHandsOver(t *testing.T) {
	for _, caller := range []string{"h1", "w"} {
		synctest.Test(t, func(t *testing.T) {
			g := withServers(t, withWitness("w"), "h1", "h2", "h3", "w")
			w := g.members["w"]
			for leader := g.leader(); leader != w; leader = g.leader() {
				n := w.node.Load()
				if err := leader.node.Load().raft.LeadershipTransferToServer(raft.ServerID(n.id), n.address).Error(); err != nil {
					t.Fatal(err)
				}
				g.next(leader)
			}
			began := time.Now()
			if err := g.members[caller].Remove(t.Context(), "w"); err != nil {
				t.Fatal(err)
			}
			leader := g.next(w)
			if took, voters := time.Since(began), leader.Voters(); took >= g.cfg.Heartbeat || len(voters) != 3 {
				t.Errorf("%s leads the voters %q after %v, want three voters within %v", leader.name, voters, took, g.cfg.Heartbeat)
			}
		})
	}
}
