package health

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// world is a real PostgreSQL cluster together with a Monitor for it.
type world struct {
	*Monitor
	t  *testing.T
	pg *pgtest.Cluster

	mu struct {
		sync.Mutex
		primary  string
		timeline uint32
	}
}

func newWorld(t *testing.T, standbys int, changes ...func(*Monitor)) *world {
	w := &world{t: t, pg: pgtest.StartCluster(t, pgtest.Options{Standbys: standbys})}
	w.mu.primary, w.mu.timeline = "h1", 1
	w.exec("h1", "GRANT pg_monitor TO "+pgtest.MonitorUser)
	if err := w.pg.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	var targets []Target
	for _, s := range w.pg.Servers {
		targets = append(targets, Target{Name: s.Name, Address: s.Address()})
	}
	conn := func(name string) (*pgconn.Config, error) {
		return pgconn.ParseConfig(w.pg.Server(name).DSN("postgres", pgtest.MonitorUser))
	}
	// The timeout is long, so that even on a slow machine only a frozen server exceeds it.
	m, err := New(Config{Interval: 100 * time.Millisecond, Timeout: 5 * time.Second, Retries: 1}, targets, conn, w.primary, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	w.Monitor = m
	for _, change := range changes {
		change(m)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- m.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run returned %v", err)
		}
	})
	return w
}

func (w *world) primary() (string, uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.primary, w.mu.timeline
}

func (w *world) setPrimary(name string, timeline uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.primary, w.mu.timeline = name, timeline
}

func (w *world) exec(server, sql string) {
	w.t.Helper()
	if err := w.pg.Server(server).Exec(w.t.Context(), "postgres", sql); err != nil {
		w.t.Fatal(err)
	}
}

// await waits for an observation of the backend that satisfies as, and returns it.
func (w *world) await(backend, what string, as func(cluster.Observation) bool) cluster.Observation {
	w.t.Helper()
	for {
		changed := w.Changed()
		o := w.Observations()[backend]
		if as(o) {
			return o
		}
		select {
		case <-changed:
		case <-w.t.Context().Done():
			w.t.Fatalf("%s is not %s: %+v", backend, what, o)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func ready(o cluster.Observation) bool { return o.Ready }

// TestObserveCluster checks the observations of a real cluster through lag, setting changes, a restart and a
// promotion.
func TestObserveCluster(t *testing.T) {
	w := newWorld(t, 2)
	ctx := t.Context()

	p := w.await("h1", "ready", ready)
	if p.Role != cluster.RolePrimary || p.Timeline != 1 || p.SystemID == 0 || p.LSN == 0 || p.PostmasterAt.IsZero() {
		t.Errorf("primary: %+v", p)
	}
	s := w.await("h2", "a replica that streams", func(o cluster.Observation) bool { return o.ReplicaState == "streaming" })
	if s.Role != cluster.RoleStandby || s.Timeline != 1 || s.SystemID != p.SystemID || s.SyncState != "async" || !s.Streaming || s.Incompatible != "" {
		t.Errorf("standby: %+v", s)
	}

	// After a WAL switch, an idle primary must not appear to be ahead of its standbys.
	w.exec("h1", "SELECT pg_switch_wal()")
	check(t, w.pg.WaitForCatchup(ctx))
	marked := w.Observations()["h1"].At
	w.await("h1", "probed again", func(o cluster.Observation) bool { return o.At.After(marked) })
	marked = time.Now()
	w.await("h2", "level with an idle primary", func(o cluster.Observation) bool {
		return o.At.After(marked) && o.LagBytes == 0 && o.LagSeconds == 0
	})

	// The synchronous replication settings are read from the primary.
	w.exec("h1", "ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
	w.exec("h1", "SELECT pg_reload_conf()")
	w.await("h1", "synchronous", func(o cluster.Observation) bool { return o.SyncNames == "nobody" })
	w.exec("h1", "ALTER SYSTEM RESET synchronous_standby_names")
	w.exec("h1", "SELECT pg_reload_conf()")
	w.await("h1", "asynchronous", func(o cluster.Observation) bool { return o.SyncNames == "" })

	// Paused replay shows as lag, in bytes and in a growing number of seconds.
	check(t, w.pg.PauseReplay(ctx, "h2"))
	w.exec("h1", "CREATE TABLE t AS SELECT generate_series(1, 10000) AS n")
	w.await("h2", "behind", func(o cluster.Observation) bool { return o.LagBytes > 100_000 && o.LagSeconds > 0.5 })
	check(t, w.pg.ResumeReplay(ctx, "h2"))
	w.await("h2", "level again", func(o cluster.Observation) bool { return o.LagBytes == 0 && o.LagSeconds == 0 })

	// A different output setting makes a standby incompatible.
	w.exec("h3", "ALTER SYSTEM SET extra_float_digits = 0")
	w.exec("h3", "SELECT pg_reload_conf()")
	o := w.await("h3", "incompatible", func(o cluster.Observation) bool { return o.Incompatible != "" })
	if want := `extra_float_digits is "0", but the primary's is "1"`; o.Incompatible != want {
		t.Errorf("incompatible: %s, want %s", o.Incompatible, want)
	}
	w.exec("h3", "ALTER SYSTEM RESET extra_float_digits")
	w.exec("h3", "SELECT pg_reload_conf()")
	w.await("h3", "compatible", func(o cluster.Observation) bool { return o.Ready && o.Incompatible == "" })

	for _, level := range []string{"error", "notice"} {
		w.exec("h1", "ALTER SYSTEM SET client_min_messages = "+level)
		w.exec("h1", "SELECT pg_reload_conf()")
		w.await("h1", "at the level "+level, func(o cluster.Observation) bool { return o.Ready && o.HidesWarnings == (level == "error") })
	}

	// Stop a standby cleanly and start it again.
	check(t, w.pg.Server("h3").Stop(ctx, pgtest.StopFast))
	w.await("h3", "dead", func(o cluster.Observation) bool { return !o.Alive && o.Failures > 1 && o.Refused })
	check(t, w.pg.Server("h3").Start(ctx))
	w.await("h3", "back", func(o cluster.Observation) bool { return o.Ready && o.Failures == 0 })

	// Kill the primary. The standbys have then replayed all available WAL, and each keeps the timeline that
	// it followed.
	check(t, w.pg.Server("h1").Kill(ctx))
	w.await("h1", "dead", func(o cluster.Observation) bool { return !o.Alive && o.Failures > 1 })
	w.await("h2", "without lag", func(o cluster.Observation) bool {
		return o.Ready && o.LagSeconds == 0 && o.ReplicaState == "" && !o.Streaming
	})

	// After a promotion, the new timeline must show at once, although the control file still has the old one.
	check(t, w.pg.Promote(ctx, "h2"))
	o = w.await("h2", "the primary", func(o cluster.Observation) bool { return o.Role == cluster.RolePrimary })
	if o.Timeline != 2 {
		t.Errorf("promoted: %+v", o)
	}
	w.setPrimary("h2", 2)
	w.await("h3", "on timeline 2", func(o cluster.Observation) bool {
		return o.Timeline == 2 && o.Incompatible == "" && o.ReplicaState == "streaming"
	})
	check(t, w.pg.Server("h2").Kill(ctx))
	w.await("h2", "dead", func(o cluster.Observation) bool { return !o.Alive })
	marked = time.Now()
	o = w.await("h3", "probed", func(o cluster.Observation) bool { return o.At.After(marked) && o.Ready })
	if o.Timeline != 2 {
		t.Errorf("without a walreceiver the standby is on timeline %d, want 2", o.Timeline)
	}
}

// TestRestartedStandby checks that the position of a standby does not count as its end while it replays local WAL.
func TestRestartedStandby(t *testing.T) {
	w := newWorld(t, 1)
	h2 := w.pg.Server("h2")
	w.exec("h2", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'")
	check(t, h2.Restart(t.Context(), pgtest.StopFast))
	w.exec("h1", "CREATE TABLE delayed ()")
	w.exec("h1", "INSERT INTO delayed DEFAULT VALUES")
	end, err := w.pg.Primary().QueryValue(t.Context(), "postgres", "SELECT pg_current_wal_flush_lsn()")
	check(t, err)
	check(t, h2.AwaitTrue(t.Context(), "SELECT pg_last_wal_receive_lsn() >= '"+end+"' IS TRUE"))
	asked := time.Now()
	before := w.await("h2", "probed again", func(o cluster.Observation) bool { return o.Ready && o.At.Add(-o.ProbeDuration).After(asked) })

	check(t, h2.Restart(t.Context(), pgtest.StopFast))
	after := w.await("h2", "restarted", func(o cluster.Observation) bool { return o.PostmasterAt.After(before.PostmasterAt) })
	if before.EndUnknown || !after.EndUnknown || after.LSN >= before.LSN {
		t.Errorf("the position is %v (unknown: %t), and %v (unknown: %t) after a restart; want it lower and unknown only then",
			before.LSN, before.EndUnknown, after.LSN, after.EndUnknown)
	}
}

// TestFrozenServer checks that a server that accepts TCP connections but never responds counts as not alive,
// and that the probes leave nothing behind.
func TestFrozenServer(t *testing.T) {
	w := newWorld(t, 0)
	// use the short default timeout, because the test waits for it
	check(t, w.Configure(Default(), []Target{{Name: "h1", Address: w.pg.Server("h1").Address()}}))
	w.await("h1", "ready", ready)
	w.Sampler().Request()
	check(t, w.pg.Server("h1").Pause())
	o := w.await("h1", "dead", func(o cluster.Observation) bool { return o.Failures > 0 })
	if o.Alive {
		t.Errorf("%+v", o)
	}
	check(t, w.pg.Server("h1").Continue())
	w.await("h1", "back", ready)
}

// TestProbesKeepTheirSession checks that the probes use one session on a server and reuse it.
func TestProbesKeepTheirSession(t *testing.T) {
	w := newWorld(t, 0)
	sessions := func() []string {
		t.Helper()
		at := w.Observations()["h1"].At
		w.await("h1", "probed", func(o cluster.Observation) bool { return o.Ready && o.At.After(at) })
		pids, err := w.pg.Server("h1").QueryValue(t.Context(), "postgres",
			"SELECT string_agg(pid::text, ' ') FROM pg_stat_activity WHERE usename = '"+pgtest.MonitorUser+"'")
		check(t, err)
		return strings.Fields(pids)
	}
	kept := func(before, after []string) bool {
		return slices.ContainsFunc(before, func(pid string) bool { return slices.Contains(after, pid) })
	}
	// A login may replace the session between two of the checks, but not between both pairs.
	if a, b, c := sessions(), sessions(), sessions(); !kept(a, b) && !kept(b, c) {
		t.Errorf("server processes %s, then %s, then %s", a, b, c)
	}
}

// TestMonitorWithoutRights checks that a role without pg_monitor still gets the essential information.
func TestMonitorWithoutRights(t *testing.T) {
	w := newWorld(t, 1)
	w.exec("h1", "REVOKE pg_monitor FROM "+pgtest.MonitorUser)
	check(t, w.pg.WaitForCatchup(t.Context()))
	marked := time.Now()
	o := w.await("h2", "probed", func(o cluster.Observation) bool { return o.At.After(marked) })
	if !o.Ready || o.Role != cluster.RoleStandby || o.Timeline != 1 || o.SystemID == 0 {
		t.Errorf("%+v", o)
	}
}

// sampleAfter requests a sample as a session does, and returns the first one taken after the call.
func (w *world) sampleAfter() *cluster.Samples {
	w.t.Helper()
	s := w.Sampler()
	mark := s.Mark()
	return w.awaitSamples("a new round", func(n *cluster.Samples) bool {
		s.Request()
		return n.Round > mark
	})
}

func (w *world) awaitSamples(what string, as func(*cluster.Samples) bool) *cluster.Samples {
	w.t.Helper()
	var n *cluster.Samples
	await.Until(w.t, "the samples show "+what, func(context.Context) error {
		if n = w.Sampler().Samples(); !as(n) {
			return fmt.Errorf("they are %+v", n)
		}
		return nil
	}, await.Every(time.Millisecond))
	return n
}

func replayed(n *cluster.Samples, backend string) cluster.Replayed {
	for _, r := range n.Replayed {
		if r.Backend == backend {
			return r
		}
	}
	return cluster.Replayed{}
}

// TestSampleReadYourWrites checks that a write is always visible on a standby as soon as the samples say so,
// even if replay is intermittent.
func TestSampleReadYourWrites(t *testing.T) {
	w := newWorld(t, 1)
	ctx := t.Context()
	open := func(server string) *pgx.Conn {
		c, err := w.pg.Server(server).Conn(ctx, "postgres", pgtest.Superuser)
		check(t, err)
		t.Cleanup(func() { c.Close(context.Background()) })
		return c
	}
	primary, standby := open("h1"), open("h2")
	_, err := primary.Exec(ctx, "CREATE TABLE counter AS SELECT 0 AS n")
	check(t, err)
	// Commits are acknowledged shortly before their WAL is sent to the standby.
	w.exec("h1", "ALTER SYSTEM SET wal_writer_delay = '20ms'")
	w.exec("h1", "SELECT pg_reload_conf()")
	_, err = primary.Exec(ctx, "SET synchronous_commit = off")
	check(t, err)
	for i := range 200 {
		if i%50 == 10 {
			check(t, w.pg.PauseReplay(ctx, "h2"))
		}
		_, err := primary.Exec(ctx, fmt.Sprintf("UPDATE counter SET n = %d", i))
		check(t, err)
		n := w.sampleAfter()
		if n.Primary != "h1" || n.Timeline != 1 {
			t.Fatalf("%+v", n)
		}
		if i%50 == 10 {
			if r := replayed(w.Sampler().Samples(), "h2"); r.LSN >= n.LSN {
				t.Fatalf("replay is paused, but %+v covers %+v", r, n)
			}
			check(t, w.pg.ResumeReplay(ctx, "h2"))
		}
		w.awaitSamples("a standby that caught up", func(s *cluster.Samples) bool {
			w.Sampler().Request() // the sampler polls a lagging standby only for a limited time
			r := replayed(s, "h2")
			return r.Timeline == n.Timeline && r.LSN >= n.LSN
		})
		var got int
		check(t, standby.QueryRow(ctx, "SELECT n FROM counter").Scan(&got))
		if got != i {
			t.Fatalf("wrote %d, read %d", i, got)
		}
	}
}

// TestSampleForgets checks that a standby's position is discarded after it restarts, and that samples come
// from the new primary after a promotion.
func TestSampleForgets(t *testing.T) {
	w := newWorld(t, 2)
	ctx := t.Context()
	w.sampleAfter()
	w.awaitSamples("both standbys", func(n *cluster.Samples) bool {
		w.Sampler().Request()
		return len(n.Replayed) == 2
	})
	check(t, w.pg.Server("h2").Kill(ctx))
	w.awaitSamples("the end of h2", func(n *cluster.Samples) bool { return replayed(n, "h2").Backend == "" })
	check(t, w.pg.Server("h2").Start(ctx))
	w.await("h2", "back", ready)
	w.awaitSamples("h2 again", func(n *cluster.Samples) bool {
		w.Sampler().Request()
		return replayed(n, "h2").LSN != 0
	})

	check(t, w.pg.Server("h1").Kill(ctx))
	check(t, w.pg.Promote(ctx, "h2"))
	w.setPrimary("h2", 2)
	w.awaitSamples("h2 on timeline 2, followed by h3", func(n *cluster.Samples) bool {
		w.Sampler().Request()
		r := replayed(n, "h3")
		return n.Primary == "h2" && n.Timeline == 2 && r.Timeline == 2 && r.LSN >= n.LSN
	})
	if r := replayed(w.Sampler().Samples(), "h2"); r.Backend != "" {
		t.Errorf("the primary is still listed as a standby: %+v", r)
	}
}

// TestConfigVersion checks that a probe shows a reload, even if the monitor role may neither read its time nor list the settings.
func TestConfigVersion(t *testing.T) {
	pg := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	conn := ConnConfig(func(string) (*pgconn.Config, error) {
		return pgconn.ParseConfig(pg.DSN("postgres", pgtest.MonitorUser))
	})
	run := func(sql string) { check(t, pg.Exec(t.Context(), "postgres", sql)) }
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	for _, c := range []struct{ revoked, zone, bytea string }{
		{"", "Asia/Tokyo", "escape"}, {"pg_conf_load_time", "Etc/GMT", "hex"}, {"pg_show_all_settings", "Asia/Tokyo", "escape"},
	} {
		if c.revoked != "" {
			run("REVOKE EXECUTE ON FUNCTION " + c.revoked + " FROM PUBLIC")
		}
		p := prober{walOptional: func() bool { return false }}
		session, raw, err := p.connector.connect(ctx, conn, "h1", loginTimeout)
		check(t, err)
		kept := pgprobe.Keep(session, raw, nil)
		defer kept.Close()
		f, err := p.firstQuery(ctx, kept, nil)
		check(t, err)
		probe := func() *serverInfo {
			f, err = queryServerInfo(ctx, kept, p.executeSQL(f), f)
			check(t, err)
			return f
		}
		before := f.configVersion
		if got := probe().configVersion; got != before {
			t.Errorf("revoked %q: the version is %q without a reload, want %q", c.revoked, got, before)
		}
		run("ALTER SYSTEM SET TimeZone = '" + c.zone + "'")
		run("SELECT pg_reload_conf()")
		await.True(t, "the version changes", func() bool { return probe().configVersion != before })
		run("ALTER SYSTEM SET bytea_output = " + c.bytea)
		run("SELECT pg_reload_conf()")
		await.True(t, "the probe has the new setting", func() bool { return probe().settings["bytea_output"] == c.bytea })
	}
}
