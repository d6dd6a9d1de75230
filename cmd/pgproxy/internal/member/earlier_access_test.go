package member

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// runMembers runs a cluster without servers on the loopback interface. prepare may change each member before it starts.
func runMembers(t *testing.T, names []string, prepare func(*member)) (all []*member) {
	var list string
	ports := make(map[string]string)
	for _, name := range names {
		ports[name] = pgtest.FreePort(t).Address()
		list += fmt.Sprintf("{name: %s, address: %q}, ", name, ports[name])
	}
	server := pgtest.FreePort(t).Address()
	for _, name := range names {
		m, dir, _ := newTestMember(t, map[string]string{"secret": clusterSecret, "pgproxy.yaml": fmt.Sprintf(`name: %s
data_dir: data
listen: {address: "127.0.0.1:0"}
backends: [{name: db, address: %q}]
failover: {mode: external}
pcp: {listen: "", unix_socket: ""}
metrics: {listen: "127.0.0.1:0"}
watchdog: {listen: %q, secret_file: secret, members: [%s]}
`, name, server, ports[name], list)})
		f, err := ReadConfig(filepath.Join(dir, "pgproxy.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		m.reloader = newReloader(m, f, nil)
		prepare(m)
		all = append(all, m)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, m := range all {
		running.Go(func() {
			if err := m.run(t.Context()); err != nil {
				t.Errorf("%s: %v", m.cfg.Name, err)
			}
		})
	}
	return all
}

// TestAccessOfNewAndUpgradedClusters checks that a new cluster never admits a stranger, and that a member with the data_dir of
// an earlier release does so without a gap. All members then do, until an operator narrows the access.
func TestAccessOfNewAndUpgradedClusters(t *testing.T) {
	stranger := netip.MustParseAddr("203.0.113.9")
	for name, upgraded := range map[string]bool{"new": false, "upgraded": true} {
		t.Run(name, func(t *testing.T) {
			all := runMembers(t, []string{"h1", "h2", "h3"}, func(m *member) {
				if upgraded && m.cfg.Name != "h3" {
					m.earlierAccess.Store(true)
					_ = os.Remove(filepath.Join(m.cfg.DataDir, networksFile))
				}
			})
			expect := func(m *member, want bool) {
				t.Helper()
				if client, status := m.main.isNearby(stranger), m.mayReadStatus(stranger); client != want || status != want {
					t.Fatalf("%s admits a stranger as a client: %v, and on the status port: %v; want %v", m.cfg.Name, client, status, want)
				}
			}
			h1 := all[0]
			for _, m := range all {
				await.Until(t, m.cfg.Name+" knows the networks of all members", func(context.Context) error {
					expect(h1, upgraded)
					state := m.main.watchdog.State()
					_, err := os.Stat(filepath.Join(m.cfg.DataDir, networksFile))
					if err == nil && (len(state.Networks) != len(all) || !state.HasNetworks("h1", h1.networks.routable()) || !sameShared(m.shared.current().doc, state.Shared)) {
						err = fmt.Errorf("the state has %v", state.Networks)
					}
					return err
				})
				expect(m, upgraded)
			}
			advises := slices.ContainsFunc(h1.runningConfig().Notes, func(n string) bool { return strings.Contains(n, "config set 'auth.networks=") })
			if advises != upgraded {
				t.Errorf("check names the command that narrows the access: %v, want %v", advises, upgraded)
			}
			if !upgraded {
				return
			}
			// The operator removes the keys, and a member that was down meanwhile returns without its marker.
			if err := h1.main.propose(t.Context(), cluster.Command{Kind: cluster.KindShare, Shared: &cluster.Shared{Revision: 2}}); err != nil {
				t.Fatal(err)
			}
			for _, m := range all {
				await.True(t, m.cfg.Name+" has applied the change", func() bool { return m.running().Auth.Networks == "" })
			}
			h1.earlierAccess.Store(true)
			await.True(t, "h1 ends its earlier access", func() bool { return !h1.earlierAccess.Load() })
			for _, m := range all {
				expect(m, false)
			}
		})
	}
}
