package health

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLogins checks that probes use the retained connection, and log in only if that connection has ended, a
// caller requests a login, or no login was requested for a minute.
func TestLogins(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), f.config)
		begin := time.Now()
		want := func(what string, ready bool, logins int) {
			t.Helper()
			m.next()
			synctest.Wait()
			if o := m.Observations()["h1"]; o.Ready != ready {
				t.Errorf("%s: %+v", what, o)
			}
			if n := f.logins.Load(); n != int64(logins) {
				t.Errorf("%s: %d logins after %v, want %d", what, n, time.Since(begin), logins)
			}
		}
		for range 60 {
			want("kept", true, 1)
		}
		want("nobody asked for a login", true, 2)
		if _, err := m.ProbeLogin(t.Context(), "h1"); err != nil {
			t.Fatal(err)
		}
		want("somebody did", true, 3)
		if _, err := m.Probe(t.Context(), "h1"); err != nil {
			t.Fatal(err)
		}
		want("somebody asked for a probe", true, 3)
		f.hangUp()
		want("the server has ended the connection", true, 4)
	})
}

// TestLoginRefused checks that a server that rejects the monitor role is still probed over the retained
// connection, and still counts as alive after that connection ends.
func TestLoginRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), f.config)
		m.next()
		want := func(what string, alive, ready, refused bool) {
			t.Helper()
			o, r := m.Observations()["h1"], m.ProbeResults()[0]
			if o.Alive != alive || o.Ready != ready || (o.LoginRefused != "") != refused || r.LoginRefused != o.LoginRefused || o.Failures != 0 {
				t.Errorf("%s: %+v", what, o)
			}
		}
		f.be(refuse("28P01"))
		if err := m.Configure(Default(), []Target{{Name: "h1", Address: "h:1"}}); err != nil {
			t.Fatal(err)
		}
		pass(time.Second + time.Millisecond)
		want("the password is wrong since a reload", true, true, true)
		f.hangUp()
		pass(3 * time.Second)
		want("and the old session has ended", true, false, true)
		f.be(refuse("53300"))
		pass(2 * time.Second) // long enough to include another probe
		want("it has no room to look at the password", true, false, true)
		f.be(answer(primaryRows()...))
		pass(2 * time.Second) // long enough to include another probe
		want("the password is right again", true, true, false)
		f.be(refuse("28000"))
		if _, err := m.ProbeLogin(t.Context(), "h1"); err != nil {
			t.Fatal(err)
		}
		want("pg_hba.conf has no line", true, true, true)
		f.be(answer(primaryRows()...))
		pass(unrequestedLoginEvery + time.Second)
		want("it has, and nobody asked for a login", true, true, false)
	})
}

// TestWhatIsARefusal checks which errors count as a rejection of the monitor role. The role's connection
// limit does, but a full server does not.
func TestWhatIsARefusal(t *testing.T) {
	for _, c := range []struct {
		err     pgconn.PgError
		refused bool
	}{
		{pgconn.PgError{Code: "28P01"}, true},
		{pgconn.PgError{Code: "53300", Routine: "InitializeSessionUserId"}, true},
		{pgconn.PgError{Code: "53300", Routine: "CheckMyDatabase"}, true},
		{pgconn.PgError{Code: "53300", Routine: "InitProcess"}, false},
		{pgconn.PgError{Code: "58P01"}, true}, // missing library in session_preload_libraries
		{pgconn.PgError{Code: "57P03"}, false},
	} {
		if got := loginRefused(&c.err); (got != "") != c.refused {
			t.Errorf("%s by %s: %q", c.err.Code, c.err.Routine, got)
		}
	}
}

// TestLoginsOfManyMembers checks that a server gets one login every ten seconds from all members together,
// however many there are, both with a leader that gives out the turns and without one.
func TestLoginsOfManyMembers(t *testing.T) {
	for _, members := range []int{1, 3, 7, 15} {
		for _, leader := range []bool{true, false} {
			bubble(t, func(t *testing.T) {
				var f fakeServer
				f.be(answer(primaryRows()...))
				m := watch(t, Default(), f.config, func(m *Monitor) { m.SetMembers(func() int { return members }) })
				logins := func(rounds int) int64 {
					before := f.logins.Load()
					for range rounds {
						if pass(time.Duration(members) * unrequestedLoginEvery); leader {
							_, err := m.ProbeLogin(t.Context(), "h1")
							check(t, err)
						}
					}
					return f.logins.Load() - before
				}
				logins(7) // until a member without a leader has begun to log in on its own
				if n := logins(5); n < 4 || n > 6 {
					t.Errorf("one of %d members logged in %d times in 5 rounds (leader: %t)", members, n, leader)
				}
			})
		}
	}
}

// TestFailedLoginIsLogged checks that a refused login is logged even though the probes succeed on their old
// connection, and that the same holds for the login that reads WAL positions.
func TestFailedLoginIsLogged(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		var log strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, nil))
		m, err := New(Default(), []Target{{Name: "h1", Address: "h:1"}}, f.config, func() (string, uint32) { return "h1", 2 }, logger, prometheus.NewRegistry())
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = m.Run(t.Context()) }() // Run returns nil when the test ends
		synctest.Wait()
		f.be(refuse("28P01"))
		for range 3 {
			if o, err := m.ProbeLogin(t.Context(), "h1"); err != nil || !o.Ready {
				t.Fatalf("ProbeLogin = %+v, %v; want a ready server", o, err)
			}
			m.sampler.Request()
			pass(2 * time.Second)
		}
		synctest.Wait()
		for _, purpose := range []string{"a health check", "the WAL position"} {
			if got := log.String(); strings.Count(got, `for="`+purpose+`" server=h1 user=u`) != 1 || !strings.Contains(got, "28P01") {
				t.Errorf("the log is %q, want one line for %s with the reason", got, purpose)
			}
		}
	})
}

// TestTryProbe checks that TryProbe, like a real probe, rejects a response that it cannot parse.
func TestTryProbe(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		rows := primaryRows()
		f.be(answer(rows...))
		if _, err := TryProbe(t.Context(), f.config, "h1", true); err != nil {
			t.Errorf("TryProbe of a healthy server: %v", err)
		}
		rows[0][1] = []byte("none")
		if _, err := TryProbe(t.Context(), f.config, "h1", true); err == nil || !strings.Contains(err.Error(), "invalid WAL file name") {
			t.Errorf("TryProbe = %v, want an error about the WAL file name", err)
		}
	})
}

// TestNewConnectionsBlocked checks that a server which admits no new connection stays usable and is reported.
func TestNewConnectionsBlocked(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		var blocked atomic.Bool
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), func(name string) (*pgconn.Config, error) {
			cfg, err := f.config(name)
			if blocked.Load() {
				cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) {
					return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.EHOSTUNREACH}
				}
			}
			return cfg, err
		})
		after := func(probes int) cluster.ProbeResult {
			for range probes {
				m.next()
				synctest.Wait()
			}
			return m.ProbeResults()[0]
		}
		after(1)
		blocked.Store(true)
		if _, err := m.ProbeLogin(t.Context(), "h1"); err != nil {
			t.Fatal(err)
		}
		if r := after(10); !r.Ready || r.Evidence.Blockage.Of != cluster.RejectedConnection || !r.Evidence.Blockage.Lasted(8*time.Second) {
			t.Errorf("ready = %t with %+v, want a ready server that has rejected connections for 8 s", r.Ready, r.Evidence.Blockage)
		}
		blocked.Store(false)
		if b := after(2).Evidence.Blockage; b.Lasted(0) {
			t.Errorf("the blockage is %+v after the repair, want it to have ended", b)
		}
	})
}
