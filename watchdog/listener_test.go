package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// warnings is a log destination that sends each line to the test.
type warnings chan string

func (w warnings) Write(b []byte) (int, error) { w <- string(b); return len(b), nil }

// TestListenerKnowsMembers checks that silent connections do not lock members out, and that a peer with the
// wrong secret is counted and logged with its address.
func TestListenerKnowsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork()
		port, err := n.listener("h1")(t.Context(), "tcp", "h1:9000")
		if err != nil {
			t.Fatal(err)
		}
		own, err := identity.New(secret, "h1")
		if err != nil {
			t.Fatal(err)
		}
		told, registry := make(warnings, 10), prometheus.NewRegistry()
		strangers := prometheus.NewCounter(prometheus.CounterOpts{Name: "strangers"})
		registry.MustRegister(strangers)
		l := newListener(port, own, strangers, slog.New(slog.NewTextHandler(told, nil)))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- l.run(ctx) }()
		defer func() {
			stop()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}()

		dial := func() net.Conn { return n.dialStranger(t, port.Addr().String()) }
		for range maxHandshakes + 10 {
			dial()
		}
		for name, key := range map[string][]byte{"h2": secret, "h3": []byte("another secret of another cluster")} {
			id, err := identity.New(key, name)
			if err != nil {
				t.Fatal(err)
			}
			cfg := id.ClientTLS(protocolCall)
			cfg.InsecureSkipVerify = true // let the listener be the side that refuses
			c := tls.Client(dial(), cfg)
			if err := c.Handshake(); err != nil {
				t.Fatalf("%s gets no answer: %v", name, err)
			}
			if name == "h3" {
				if n, err := c.Read(make([]byte, 1)); err == nil {
					t.Errorf("a stranger is told %d bytes", n)
				}
				select {
				case line := <-told:
					if !strings.Contains(line, "does not have the members' secret") || !strings.Contains(line, "from="+c.LocalAddr().String()) {
						t.Errorf("the log says %s", line)
					}
				case <-time.After(time.Second):
					t.Error("the log says nothing")
				}
				continue
			}
			member, err := l.calls.Accept()
			if err != nil {
				t.Fatal(err)
			}
			member.Close()
		}
		got, err := registry.Gather()
		if err != nil || got[0].GetMetric()[0].GetCounter().GetValue() != 1 {
			t.Errorf("strangers counted: %v, %v; want 1", got, err)
		}
	})
}

// TestPortIsBusyAfterARestart checks that a member outlasts its own closed socket, but reports a port that stays in use.
func TestPortIsBusyAfterARestart(t *testing.T) {
	for _, busy := range []time.Duration{reopenWait / 2, 2 * reopenWait} {
		t.Run(busy.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, "h1", "h2", "h3")
				m := g.members["h3"]
				var freeAt time.Time
				m.before = func(w *Watchdog) {
					listen := w.listenPort
					w.listenPort = func(ctx context.Context, network, address string) (net.Listener, error) {
						if time.Now().Before(freeAt) {
							return nil, &net.OpError{Op: "listen", Net: network, Err: syscall.EADDRINUSE}
						}
						return listen(ctx, network, address)
					}
				}
				g.lease()
				if err := m.restartRaft(t.Context(), func(*node) error { freeAt = time.Now().Add(busy); return nil }); err != nil {
					t.Fatal(err)
				}
				time.Sleep(busy + g.cfg.Lease)
				if busy < reopenWait {
					m.leases("a")
				} else if err := m.ends(); !errors.Is(err, syscall.EADDRINUSE) {
					t.Errorf("the member ended with %v, want %v", err, syscall.EADDRINUSE)
				}
			})
		})
	}
}
