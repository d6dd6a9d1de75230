package watchdog

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/hostnames"
)

// TestElectionsWithoutNameServer loses the leader during a DNS outage, and then restarts all members. They also listen on their names.
func TestElectionsWithoutNameServer(t *testing.T) {
	for name, failure := range map[string]*net.DNSError{"silent": {IsTimeout: true}, "names deleted": {IsNotFound: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { <-time.After(hostnames.LookupTimeout) })
				var outage atomic.Bool
				lookup := func(ctx context.Context, _, host string) ([]netip.Addr, error) {
					if !outage.Load() {
						return []netip.Addr{netip.MustParseAddr("192.0.2." + host[1:])}, nil
					}
					if failure.IsTimeout {
						<-ctx.Done()
					}
					return nil, failure
				}
				g := newGroup(t, "h1", "h2", "h3")
				for _, m := range g.members {
					m.before = func(w *Watchdog) {
						w.deps.Names = hostnames.Open(filepath.Join(m.dir, "addresses.json"), w.log)
						w.deps.Names.Lookup = lookup
						go w.deps.Names.Run(t.Context(), w.Addresses)
					}
				}
				stop := func(members ...*member) {
					for _, m := range members {
						if err := m.stop(); err != nil {
							t.Fatal(err)
						}
					}
				}
				leader := g.lease()
				outage.Store(true)
				stop(leader)
				g.next(leader)
				stop(g.running()...)
				g.start()
				for _, m := range g.running() {
					m.leases("a")
				}
			})
		})
	}
}
