package failover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// command runs a command on a host, and checks its result and its output.
func (t restartTest) command(host, line string, succeeds bool, wants ...string) {
	t.Helper()
	out, err := t.in.Host(host).PCP(t.Context(), strings.Fields(line)...)
	t.Logf("%s: %s", line, out)
	for _, want := range wants {
		if (err == nil) != succeeds || !strings.Contains(out, want) {
			t.Fatalf("%s: %v; want success %t and %q", line, err, succeeds, want)
		}
	}
}

// TestRestartAndUnloggedTables checks that unlogged rows survive a restart, and that their loss needs consent and is recorded.
func TestRestartAndUnloggedTables(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := startRestartTest(tt, rig.Options{})
	h1 := t.in.Host("h1")
	if _, err := h1.QueryApp(t.Context(), `CREATE UNLOGGED TABLE "My carts" AS SELECT 1 n; CREATE UNLOGGED TABLE empty (n int PRIMARY KEY);
		CREATE UNLOGGED TABLE emptied AS SELECT 1; TRUNCATE emptied; SELECT 1`); err != nil {
		t.Fatal(err)
	}
	keepsRows := func(table string) {
		t.Helper()
		if rows, err := h1.QueryApp(t.Context(), `SELECT count(*)::text FROM `+table); rows != "1" {
			t.Fatalf("the unlogged table %s has %s rows (%v), want 1", table, rows, err)
		}
	}
	const warning = `the switchover empties these unlogged tables: app.public."My carts"`
	t.command("h2", "promote h2", false, warning+"; nothing was changed", "--lose-unlogged")
	t.command("h2", "promote h2 --dry-run --lose-unlogged", true, warning+"\n")
	t.command("h2", "restart", true, "h1 stays the primary, because "+warning+"\n", "restarted h1, h2, h3; h1 is the primary")
	t.command("h2", "restart h1", true, "restarted h1; h1 is the primary")
	t.command("h2", "restart h3", true, "restarted h3; h1 is the primary")
	keepsRows(`"My carts"`)

	_, err := h1.QueryApp(t.Context(), `TRUNCATE "My carts"; SELECT 1`)
	if err != nil {
		t.Fatal(err)
	}
	t.command("h2", "promote h2 --dry-run", true, "h2 would become the primary")
	t.command("h2", "restart --keep-primary --dry-run", true, "restart the primary h1 in place")
	// A row that arrives while the standbys restart changes the plan.
	output := make(chan string, 1)
	go func() { out, err := h1.PCP(t.Context(), "restart"); output <- fmt.Sprint(out, err) }()
	await.True(t, "the restart has begun", func() bool {
		out, _ := h1.PCP(t.Context(), "status")
		return strings.Contains(out, "pgproxy restart is running on h")
	})
	if _, err := h1.QueryApp(t.Context(), `SET synchronous_commit = local; INSERT INTO empty VALUES (1) RETURNING n::text`); err != nil {
		t.Fatal(err)
	}
	if out := <-output; !strings.Contains(out, "switch over to h") || !strings.Contains(out, "restarted h1; h1 is the primary") {
		t.Fatalf("restart has printed %q, want a planned switchover, and then a restart in place", out)
	}
	keepsRows("empty")

	t.command("h3", "promote h2 --lose-unlogged", true, "empties these unlogged tables: app.public.empty")
	t.command("h3", "history", true, " unlogged  switchover")
}

// TestRestartHasOneOwner holds a restart in its first step with an open transaction on the standby.
func TestRestartHasOneOwner(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := startRestartTest(tt, rig.Options{})
	h2 := t.in.Host("h2")
	slept := make(chan error, 1)
	go func() { _, err := h2.Query(t.Context(), "SELECT pg_sleep(60)::text"); slept <- err }()
	outputs := make(chan string, 2)
	for _, name := range []string{"h1", "h3"} {
		go func() { out, _ := t.in.Host(name).PCP(t.Context(), "restart"); outputs <- out }()
	}
	if out := <-outputs; !strings.Contains(out, "another pgproxy restart ") {
		t.Fatalf("the second restart prints %q, want a refusal", out)
	}
	await.True(t, "status shows the run", func() bool {
		out, _ := h2.PCP(t.Context(), "status")
		return strings.Contains(out, "pgproxy restart is running on h")
	})
	t.command("h2", "promote h3", false, "nothing was changed")
	if _, err := h2.Query(t.Context(), "SELECT count(pg_cancel_backend(pid))::text FROM pg_stat_activity WHERE wait_event = 'PgSleep'"); err != nil {
		t.Fatal(err)
	}
	<-slept
	t.command("h2", "restart --cancel", true, "the restart is canceled; not restarted: h1")
	if out := <-outputs; !strings.Contains(out, "the restart was canceled") {
		t.Errorf("the first restart prints %q, want its cancellation", out)
	}
	t.command("h2", "restart --cancel -o json", true, `"changed":false`)
	t.command("h2", "events", true, "rolling restart is canceled")
}

// TestRestartChecksFirst changes the replication role's password, which the running streams survive.
func TestRestartChecksFirst(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := startRestartTest(tt, rig.Options{})
	sql := func(statement string) string {
		t.Helper()
		value, err := t.in.Host("h1").Query(t.Context(), statement)
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
	role := sql("SELECT min(usename)::text FROM pg_stat_replication")
	validUntil := func(limit string) {
		t.Helper()
		sql("ALTER ROLE " + role + " VALID UNTIL '" + limit + "'; SELECT ''")
		await.Until(tt, "h2 has replayed the change of the role", func(ctx context.Context) error {
			same, err := t.in.Host("h2").Query(ctx, "SELECT (rolvaliduntil = '"+limit+"')::text FROM pg_roles WHERE rolname = '"+role+"'")
			return errors.Join(err, await.Equal(same, "true"))
		})
	}
	validUntil("2001-01-01")
	t.command("h2", "promote h2", false, "could not follow h2", "--accept-defects")
	t.command("h2", "restart", false, "could not follow h1", "--accept-defects")
	t.command("h2", "promote h2 --accept-defects --dry-run", true, "h2 would become the primary")
	validUntil("infinity")
	t.command("h2", "promote h2", true, "h2 is the primary")

	t.command("h1", "config set postgresql.work_mem=x --dry-run", false, "work_mem")
	t.command("h1", "config set postgresql.work_mem=7MB --dry-run", true, "this would change postgresql.work_mem")
	t.expect("work_mem", "4MB")
}
