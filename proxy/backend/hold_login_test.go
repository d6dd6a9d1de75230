package backend

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestHoldLogin checks how long a login waits if a primary appears after some time, and its lease a moment later.
func TestHoldLogin(t *testing.T) {
	const limit, cache, lease = 30 * time.Second, time.Minute, 500 * time.Millisecond
	disk, down := &diskowner.Disk{Hosts: []string{"h1", "h2"}}, []cluster.Backend{{Name: "h1", Status: cluster.StatusDown}}
	up := []cluster.Backend{{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary}}
	moving := &cluster.State{Former: "h1", Operation: &cluster.Operation{Kind: cluster.Switchover}, Disk: disk}
	withStandby := *moving
	withStandby.Backends = []cluster.Backend{{Name: "h3", Status: cluster.StatusUp, Role: cluster.RoleStandby}}
	for _, c := range []struct {
		name               string
		state              *cluster.State
		cached, back, want time.Duration // cached is the age of a cached result, or 0 if there is none
	}{
		{"a move", moving, 0, 20 * time.Second, 20*time.Second + lease},
		{"a move that takes too long", moving, 0, time.Hour, limit},
		{"a move, and an expired result", moving, cache, 20 * time.Second, 20*time.Second + lease},
		{"a move, and a recent result", moving, time.Second, 20 * time.Second, 0},
		{"a move, and a standby", &withStandby, cache, 20 * time.Second, 0},
		{"a crash on DRBD", &cluster.State{Primary: "h1", Backends: down, Disk: disk}, 0, time.Second, time.Second + lease},
		{"no answer on DRBD", &cluster.State{Primary: "h1", Backends: up, Disk: disk}, 0, 9 * time.Second, 9*time.Second + lease},
		{"an ordinary server is down", &cluster.State{Primary: "h1", Backends: down}, 0, time.Second, 0},
	} {
		connector := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			connector.monitor.primaryUnanswered.Store(c.state.UpPrimary() != nil)
			connector.deps.State = func() *cluster.State {
				if time.Since(began) < c.back {
					return c.state
				}
				return &cluster.State{Primary: "h2"}
			}
			connector.HoldLogin(t.Context(), "app", limit, cache, func() *auth.Access {
				switch {
				case time.Since(began) >= c.back+lease:
					return &auth.Access{Asked: time.Now()}
				case c.cached > 0:
					return &auth.Access{Asked: began.Add(-c.cached), Fresh: new(auth.Role)}
				}
				return nil
			})
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: the login waited for %v, want %v", c.name, got, c.want)
			}
		})
	}
}

// TestHoldLoginForSilentServer checks that a login waits for a server on DRBD that the cluster state still lists as up,
// and that it does not wait for an ordinary one.
func TestHoldLoginForSilentServer(t *testing.T) {
	const limit = 20 * time.Second
	up := []cluster.Backend{{Name: "h1", Address: "127.0.0.1:1", Status: cluster.StatusUp, Role: cluster.RolePrimary}}
	for _, disk := range []*diskowner.Disk{{Hosts: []string{"h1", "h2"}}, nil} {
		connector := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
		connector.deps.State = func() *cluster.State { return &cluster.State{Primary: "h1", Backends: up, Disk: disk} }
		connector.deps.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			connector.HoldLogin(t.Context(), "app", limit, time.Minute, func() *auth.Access {
				return connector.Access(t.Context(), auth.AccountName{User: "app", Database: "app"})
			})
			if got, want := time.Since(began), disk != nil; (got >= limit) != want {
				t.Errorf("with the disk %v, the login waited for %v; want the whole %v: %t", disk, got, limit, want)
			}
			connector.accounts.work.Wait()
		})
	}
}

// TestHoldLoginForSlowServer checks that a login whose cached result is too old lets the lookup reach a server that
// needs longer than Patience to accept a connection.
func TestHoldLoginForSlowServer(t *testing.T) {
	name := auth.AccountName{User: "app", Database: "app"}
	state := &cluster.State{
		Primary: "h1", Disk: &diskowner.Disk{Hosts: []string{"h1", "h2"}},
		Backends: []cluster.Backend{{Name: "h1", Address: "127.0.0.1:1", Status: cluster.StatusUp, Role: cluster.RolePrimary}},
	}
	connector := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	connector.deps.State = func() *cluster.State { return state }
	connector.accounts.mu.last[name] = new(auth.Access)
	var reached atomic.Bool
	connector.deps.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case <-time.After(2 * connector.Patience):
			reached.Store(true)
			return nil, net.ErrClosed
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	synctest.Test(t, func(t *testing.T) {
		lookUp := func() *auth.Access { return connector.Access(t.Context(), name) }
		connector.HoldLogin(t.Context(), name.User, 20*time.Second, time.Minute, lookUp)
		connector.accounts.work.Wait()
		if !reached.Load() {
			t.Error("every lookup gave up before the server responded, want one that waits")
		}
		time.Sleep(time.Minute)
		began := time.Now()
		if lookUp(); time.Since(began) != connector.Patience {
			t.Errorf("a later lookup waited for %v, want %v", time.Since(began), connector.Patience)
		}
		connector.accounts.work.Wait()
	})
}
