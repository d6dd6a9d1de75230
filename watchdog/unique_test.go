package watchdog

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// TestCheckUnique starts a process as h1 on a further host, next to a running cluster.
func TestCheckUnique(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		g.network.cut("behind NAT", "h1")
		for _, tt := range []struct {
			host, address string
			others        AddressList
			secret        []byte
			refused       bool
		}{
			{"clone", "h1:9000", "", secret, true},
			{"clone on the second network", "closed:9000", "h1:9000", secret, true},
			{"closed port", "closed:9000", "", secret, false},
			{"behind NAT", "h1:9000", "", secret, false},
			{"address of another member", "h2:9000", "", secret, false},
			{"other cluster", "h1:9000", "", bytes.ToUpper(secret), false},
		} {
			id, err := identity.New(tt.secret, "h1")
			if err != nil {
				t.Fatal(err)
			}
			cfg := Default()
			cfg.Listen, cfg.Members = "*:9000", []Member{{Name: "h1", Address: tt.address, OtherAddresses: tt.others}}
			w, err := New(cfg, Deps{Name: "h1", Identity: id, Logger: testLogger(tt.host), Registerer: prometheus.NewRegistry()})
			if err != nil {
				t.Fatal(err)
			}
			w.dialer = g.network.dialer(tt.host)
			began := time.Now()
			if err := w.CheckUnique(t.Context()); (err != nil) != tt.refused || time.Since(began) > uniqueTimeout {
				t.Errorf("%s: got %v after %v, want refused = %t within %v", tt.host, err, time.Since(began), tt.refused, uniqueTimeout)
			}
		}
		g.undisturbed(leader, time.Second)
	})
}
