package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// synchronousFailover returns steadyFailover with failover.synchronous set to mode.
func synchronousFailover(mode string) string {
	return strings.Replace(steadyFailover, "{", "{synchronous: "+mode+", ", 1)
}

// TestSynchronousFailovers checks that with failover.synchronous no failure of the primary loses an
// acknowledged row.
func TestSynchronousFailovers(t *testing.T) {
	t.Parallel()
	in := startWithin(t.Context(), t, rig.Options{Servers: 3, Watchdog: steadyWatchdog, Sections: synchronousFailover("on"), Data: memory})
	t.Cleanup(func() { end(t, in) })
	t.Run("problems", func(t *testing.T) { testSynchronousProblems(t.Context(), t, in.Hosts[0]) })
	for i, s := range scenario.Synchronous() {
		t.Run(s.Name, func(t *testing.T) {
			if s.Name == "freeze-primary" {
				pgtest.Long(t) // It waits for about a minute.
			}
			ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
			defer cancel()
			res, err := s.Execute(ctx, in.Cluster, i, t.Logf)
			t.Log(&res)
			if err != nil {
				t.Log(in.Report(context.WithoutCancel(t.Context()), reportLines))
				late.Fatal(t, fmt.Errorf("%s: %w", s.What, err))
			}
		})
	}
}

// testSynchronousProblems checks that status reports a manual change of synchronous_standby_names, and
// reports when no standby confirms commits.
func testSynchronousProblems(ctx context.Context, t *testing.T, h1 *rig.Host) {
	healthy := func() bool {
		all, code := currentProblems(ctx, t, h1)
		return len(all) == 0 && code == 0
	}
	// status is also healthy before a synchronous standby is chosen
	await.True(t, "a standby confirms commits", func() bool {
		nodes, _ := h1.PCP(ctx, "nodes")
		return strings.Contains(nodes, " sync ") && healthy()
	})
	// A new cluster changes the setting itself, to the standbys' unique names. The agent corrects a manual change
	// during that time without reporting it, so the change is repeated.
	var changed time.Time
	await.True(t, "the agent reports a manual change", func() bool {
		if all, _ := currentProblems(ctx, t, h1); slices.ContainsFunc(all, func(p pcp.Problem) bool { return p.Kind == "synchronous_changed" }) {
			return true
		}
		if time.Since(changed) < 3*time.Second {
			return false // the agent needs time to report it, or to verify its own setting
		}
		changed = time.Now()
		for _, sql := range []string{"ALTER SYSTEM SET synchronous_standby_names = 'mine'", "SELECT pg_reload_conf()"} {
			if err := h1.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		return false
	})
	awaitProblems(ctx, t, h1, false, "synchronous_changed h1 note")
	order := func(verb string) {
		for _, standby := range []string{"h2", "h3"} {
			if _, err := h1.PCP(ctx, verb, standby); err != nil {
				t.Fatal(err)
			}
		}
	}
	order("detach")
	awaitProblems(ctx, t, h1, false, "unprotected h1")
	order("attach")
	await.True(t, "a standby confirms commits again", healthy)
}

// TestStrict checks that in strict mode writes wait if no standby responds, and that both the client and
// status are given the reason. A commit whose wait is canceled must not be reported as successful.
func TestStrict(t *testing.T) {
	t.Parallel()
	in := startWithin(t.Context(), t, rig.Options{Servers: 2, Witness: true, Watchdog: steadyWatchdog, Sections: synchronousFailover("strict"), Data: memory})
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() {
			t.Log(in.Report(context.WithoutCancel(t.Context()), reportLines))
		}
		end(t, in)
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*startTimeout)
	defer cancel()
	h1, h2 := in.Hosts[0], in.Hosts[1]
	says := func(verb, text string) func(context.Context) error {
		return func(ctx context.Context) error {
			got, err := h1.PCP(ctx, verb) // status exits with 1 if there is a problem
			if !strings.Contains(got, text) {
				return fmt.Errorf("%s (%w):\n%s", verb, err, got)
			}
			return nil
		}
	}
	await.Until(t, "h2 confirms commits", says("events", "synchronous: first 1 of [h2]"))
	cfg := in.ClientConfig(in.VIP, rig.ProxyPort, startTimeout)
	notices := make(chan string, 10)
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices <- n.Message }
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if _, err := conn.Exec(ctx, "CREATE TABLE strict (n int)"); err != nil {
		t.Fatal(err)
	}
	// The standby stops responding, like a lost host, while the primary still lists it as synchronous.
	if err := errors.Join(h1.Exec(ctx, "ALTER SYSTEM SET wal_sender_timeout = 0"), h1.Exec(ctx, "SELECT pg_reload_conf()"), h2.FreezeServer()); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(ctx, "INSERT INTO strict VALUES (1)")
		done <- err
	}()
	select {
	case text := <-notices:
		if !strings.Contains(text, "h2") {
			t.Errorf("the client is told %q", text)
		}
	case err := <-done:
		t.Fatalf("the write did not wait: %v", err)
	case <-ctx.Done():
		late.Fatal(t, errors.New("the client is not told why its write waits"))
	}
	await.Until(t, "status says so", says("status", "; COMMITS WAIT"))
	if _, err := h1.Query(ctx, "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'"); err != nil {
		t.Fatal(err)
	}
	if pg, ok := errors.AsType[*pgconn.PgError](<-done); !ok || pg.Code != "08007" {
		t.Errorf("a commit whose wait was cancelled: %v, want 08007", pg)
	}
	if err := h2.ThawServer(); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(ctx, "INSERT INTO strict VALUES (2)"); err != nil {
		t.Errorf("a standby is there again: %v", err)
	}
}

// TestEndOfTheGuarantee checks that an operator can promote a standby with --accept-loss if only the lost
// primary has the latest commits. It then checks that turning failover.synchronous off returns control of
// synchronous_standby_names to the operator.
func TestEndOfTheGuarantee(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*startTimeout)
	defer cancel()
	in := startWithin(ctx, t, rig.Options{Servers: 2, Witness: true, Watchdog: steadyWatchdog, Sections: synchronousFailover("on"), Data: memory})
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() {
			t.Log(in.Report(context.WithoutCancel(t.Context()), reportLines))
		}
		end(t, in)
	})
	h1, h2 := in.Hosts[0], in.Hosts[1]
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	says := func(h *rig.Host, verb, text string) {
		t.Helper()
		await.True(t, text, func() bool {
			got, _ := h.PCP(ctx, verb) // status exits with 1 if there is a problem
			return strings.Contains(got, text)
		})
	}
	write := func(n int) {
		t.Helper()
		conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(in.VIP, rig.ProxyPort, startTimeout))
		must(err)
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, fmt.Sprintf("CREATE TABLE IF NOT EXISTS written (n int); INSERT INTO written VALUES (%d)", n))
		must(err)
	}
	says(h1, "events", "synchronous: first 1 of [h2]")
	write(1)
	must(errors.Join(h2.FreezeMember(), h2.KillServer())) // a suspended agent cannot restart the server
	says(h1, "events", "writes continue without a synchronous standby")
	write(2)
	must(errors.Join(h1.KillMember(), h1.KillServer(), h2.ThawMember()))

	says(h2, "status", "promote h2 --accept-loss")
	if _, err := h2.PCP(ctx, "promote", "h2", "--accept-loss"); err != nil {
		t.Fatal(err)
	}
	write(3)
	if got, err := h2.QueryApp(ctx, "SELECT string_agg(n::text, ' ' ORDER BY n) FROM written"); err != nil || got != "1 3" {
		t.Errorf("the new primary has the rows %s, %v", got, err)
	}

	<-h1.MemberEnded()
	must(h1.StartMember())
	says(h2, "events", "synchronous: first 1 of [h1]")
	for _, h := range in.Hosts {
		text, err := os.ReadFile(h.Config)
		must(err)
		must(os.WriteFile(h.Config, []byte(strings.Replace(string(text), "synchronous: on", "synchronous: off", 1)), 0o644))
	}
	says(h2, "events", "pgproxy no longer manages synchronous_standby_names")
	await.True(t, "commits wait for nobody", func() bool {
		names, err := h2.Query(ctx, "SHOW synchronous_standby_names")
		return err == nil && names == ""
	})
	must(errors.Join(h1.FreezeMember(), h1.KillServer()))
	write(4)
}
