package backend

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// endless is a Term that never ends.
type endless struct{}

func (endless) Within(ctx context.Context) (context.Context, func()) { return ctx, func() {} }
func (endless) Guard(raw net.Conn) (net.Conn, error)                 { return raw, nil }

// TestOnlyThePrimarySaysThatARoleIsGone checks that a login is not rejected permanently because a standby has
// not yet replayed the creation of its role or database.
func TestOnlyThePrimarySaysThatARoleIsGone(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	b := cluster.Backend{Name: "h1", Address: server.Address(), Status: cluster.StatusUp, Role: cluster.RoleStandby}
	const nobody = 4_000_000_000
	for _, test := range []struct {
		name string
		term Term
	}{{"standby", nil}, {"primary", endless{}}} {
		t.Run(test.name, func(t *testing.T) {
			c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: pgtest.MonitorUser, Database: "postgres"}, MonitorPassword: pgtest.Password(pgtest.MonitorUser)})
			c.deps.State = func() *cluster.State { return &cluster.State{Backends: []cluster.Backend{b}} }
			c.deps.Term = func(cluster.Backend) (Term, error) { return test.term, nil }
			t.Cleanup(c.monitor.close)
			who := &Identity{User: pgtest.Superuser, Database: "template1", Account: auth.Account{Role: 10, Database: 1}, Provenance: new(auth.Provenance)}
			now, err := c.monitor.currentNames(t.Context(), who)
			if err != nil || now.User != pgtest.Superuser || now.Database != "template1" {
				t.Errorf("who is there is called %+v, error %v", now, err)
			}
			who.Account.Database = nobody
			now, err = c.monitor.currentNames(t.Context(), who)
			if gone := err == nil && now.Database == ""; gone != (test.term != nil) || !gone && !errors.Is(err, ErrOtherAccount) {
				t.Errorf("of a database that it does not have it says %+v, error %v", now, err)
			}
		})
	}
}
