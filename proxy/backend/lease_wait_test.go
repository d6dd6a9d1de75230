package backend

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestLookupsWaitForLease checks that a lookup outlasts the moment before a lease, and that only the first lookups of
// a member that stays without a lease wait.
func TestLookupsWaitForLease(t *testing.T) {
	server := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(fake.Greeting())
		fake.AnswerLogin(conn)
	})
	c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	c.deps.State = func() *cluster.State {
		return &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Address: server.Address}}}
	}
	t.Cleanup(c.monitor.closeIdle)
	errNoLease := errors.New("no lease")
	// lookUp runs a lookup whose first attempts find no lease.
	lookUp := func(withoutLease int) (attempts int, err error) {
		c.deps.Term = func(cluster.Backend) (Term, error) {
			if attempts++; attempts <= withoutLease {
				return nil, errNoLease
			}
			return endlessTerm{}, nil
		}
		err = c.monitor.onAnyForLogin(t.Context(), "postgres", func(context.Context, *MonitorConn) error { return nil })
		return attempts, err
	}
	const always = 1 << 20

	if attempts, err := lookUp(1); err != nil || attempts != 2 {
		t.Errorf("just before the first lease: %d attempts and error %v, want 2 and none", attempts, err)
	}
	most := int(leaseWait/fullServerPause) + 1
	if attempts, err := lookUp(always); !errors.Is(err, errNoLease) || attempts < 2 || attempts > most {
		t.Errorf("after the loss of the lease: %d attempts and error %v, want 2 to %d and %v", attempts, err, most, errNoLease)
	}
	if attempts, err := lookUp(always); !errors.Is(err, errNoLease) || attempts != 1 {
		t.Errorf("long after the loss of the lease: %d attempts and error %v, want 1 and %v", attempts, err, errNoLease)
	}
	if attempts, err := lookUp(0); err != nil || attempts != 1 {
		t.Errorf("with a lease again: %d attempts and error %v, want 1 and none", attempts, err)
	}
	if attempts, err := lookUp(1); err != nil || attempts != 2 {
		t.Errorf("just before a later lease: %d attempts and error %v, want 2 and none", attempts, err)
	}
}

// TestAccessWaitsForLease checks that the lookup of an uncached role is repeated while the first lease is expected.
func TestAccessWaitsForLease(t *testing.T) {
	c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	c.deps.State = func() *cluster.State {
		return &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}}}
	}
	c.deps.Term = func(cluster.Backend) (Term, error) { return nil, errors.New("no lease") }
	synctest.Test(t, func(t *testing.T) {
		// lookUp finds the role at the second attempt.
		lookUp := func() *auth.Access {
			attempts := 0
			return c.AwaitAccess(t.Context(), func() *auth.Access {
				if attempts++; attempts > 1 {
					return new(auth.Access)
				}
				return c.Access(t.Context(), auth.AccountName{User: "app", Database: "app"})
			})
		}
		if lookUp() == nil {
			t.Error("just before the first lease, the result is nil, want the role")
		}
		time.Sleep(leaseWait)
		if got := lookUp(); got != nil {
			t.Errorf("long without a lease, the result is %+v, want nil", got)
		}
	})
}
