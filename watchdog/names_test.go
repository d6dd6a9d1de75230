package watchdog

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/network/hostnames"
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

// TestListenAddressHasChanged starts a member whose last known address is no longer its own, while the name server is slow.
func TestListenAddressHasChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "addresses.json")
		if err := os.WriteFile(file, []byte(`{"h1:9000": ["192.0.2.99"]}`), 0o600); err != nil {
			t.Fatal(err)
		}
		w := &Watchdog{cfg: Config{Listen: "h1:9000"}, deps: Deps{Names: hostnames.Open(file, testLogger("h1"))}}
		w.deps.Names.Lookup = func(context.Context, string, string) ([]netip.Addr, error) {
			<-t.Context().Done()
			return nil, context.Canceled
		}
		w.listenPort = func(_ context.Context, _, address string) (net.Listener, error) {
			if address == "192.0.2.99:9000" {
				return nil, syscall.EADDRNOTAVAIL
			}
			return newConnQueue(raftAddr(address)), nil
		}
		if port, err := w.openPort(t.Context()); err != nil || port.Addr().String() != "h1:9000" {
			t.Errorf("openPort() = %v, %v, want a port on h1:9000", port, err)
		}
	})
}
