package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// startLedger starts a writer on the virtual IP, and waits for its first row.
func (t restartTest) startLedger() *ledger.TestWriter {
	t.Helper()
	connect := ledger.Connect(func(ctx context.Context) (*pgx.Conn, error) {
		return pgx.ConnectConfig(ctx, t.in.ClientConfig(t.in.VIP, rig.ProxyPort, 5*time.Second))
	})
	await.Until(t, "the table exists", func(ctx context.Context) error { return connect.Exec(ctx, ledger.Table) })
	w := ledger.StartForTest(t, startTimeout, ledger.Options{Name: "ledger", Connect: connect, Every: 100 * time.Millisecond, Timeout: 30 * time.Second})
	w.AwaitWrite(time.Now())
	return w
}

// awaitProblem waits until status on h reports a problem of the given kind for a server.
func (t restartTest) awaitProblem(h *rig.Host, kind string, server *rig.Host) {
	t.Helper()
	await.Until(t, "status reports "+kind+" for "+server.Name, func(ctx context.Context) error {
		all, _ := currentProblems(ctx, t.T, h)
		if !slices.ContainsFunc(all, func(p pcp.Problem) bool { return p.Kind == kind && p.Node == server.Name && !p.Note }) {
			return fmt.Errorf("the problems are %+v", all)
		}
		return nil
	}, await.Every(500*time.Millisecond))
}

// needLocale creates a database with an index whose locale only the given hosts have. The servers must have been
// started with LOCPATH=.., so that each one looks for locales next to its own data directory.
func (t *slotsTest) needLocale(primary *rig.Host, hosts ...*rig.Host) {
	t.Helper()
	for _, h := range hosts {
		t.must(os.Symlink("/usr/lib/locale/C.utf8", filepath.Join(filepath.Dir(h.DataDir), "xx_XX.utf8")))
	}
	ctx := t.Context()
	t.must(primary.Exec(ctx, "CREATE DATABASE draft"))
	conn, err := pgx.Connect(ctx, fmt.Sprintf("host=%s port=%d dbname=draft user=%s", primary.SocketDir, rig.ServerPort, pgserver.Superuser))
	t.must(err)
	_, err = conn.Exec(ctx, "CREATE COLLATION rare (locale = 'xx_XX.utf8'); CREATE TABLE users (name text COLLATE rare PRIMARY KEY)")
	t.must(errors.Join(err, conn.Close(ctx)))
	// The agents check a database with a new name within seconds, and a known one only once a minute.
	t.must(primary.Exec(ctx, "ALTER DATABASE draft RENAME TO shop"))
}

// TestHostDoesNotMatch kills the primary while the standby whose host lacks a locale has the most WAL.
func TestHostDoesNotMatch(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	t.Run("fetches", func(t *testing.T) { testHostDoesNotMatch(t, "off", true) })
	t.Run("cannot fetch", func(t *testing.T) { testHostDoesNotMatch(t, "off", false) })
	t.Run("synchronous standby cannot fetch", func(t *testing.T) { testHostDoesNotMatch(t, "on", false) })
}

func testHostDoesNotMatch(tt *testing.T, synchronous string, fetches bool) {
	const matchWait = 10 * time.Second // as in the manual
	ctx := tt.Context()
	t := startSlotsTest(tt, rig.Options{Sections: synchronousFailover(synchronous), Env: []string{"LOCPATH=.."}})
	h1, differing, matching := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	if synchronous == "on" {
		const confirming = " FROM pg_stat_replication WHERE sync_state = 'sync'"
		t.awaitValue(h1, "SELECT count(*)"+confirming, "1")
		address, err := h1.Query(ctx, "SELECT host(client_addr)"+confirming)
		t.must(err)
		if address == differing.IP {
			differing, matching = matching, differing
		}
	}
	w := t.startLedger()
	t.needLocale(h1, h1, matching)
	t.awaitProblem(matching, "host_differs", differing)

	promoted, other, unblock := matching, differing, func() error { return nil }
	if !fetches {
		block, err := matching.Net.BlockRequests(differing.Net, rig.ServerPort)
		t.must(err)
		promoted, other, unblock = differing, matching, block.Remove
	}
	// Without a writer, no commit waits for the stopped WAL sender, so the synchronous standby keeps its role.
	rows := w.Finish(0).Kept
	t.must(h1.StopProcesses(ctx, regexp.MustCompile(`walsender .*`+regexp.QuoteMeta(matching.IP)+`\(`)))
	_, err := h1.QueryApp(ctx, "SET synchronous_commit = local; INSERT INTO rows (writer, id) SELECT 'last', generate_series(1, 10000)")
	t.must(err)
	count := func(h *rig.Host) func(context.Context) (string, error) {
		return func(ctx context.Context) (string, error) { return h.QueryApp(ctx, "SELECT count(*) FROM rows") }
	}
	all, err := count(h1)(ctx)
	t.must(err)
	t.awaitResult(differing.Name+" has all rows", all, count(differing))
	if got, err := count(matching)(ctx); err != nil || got == all {
		t.Fatalf("%s has %s rows (%v), want only the first %d", matching.Name, got, err, rows)
	}
	killed := time.Now()
	t.must(h1.KillServer())

	await.Until(t, promoted.Name+" is promoted", func(ctx context.Context) error {
		const recovering = "SELECT pg_is_in_recovery()"
		if got, _ := other.Query(ctx, recovering); got == "f" { // a server that does not respond is not promoted
			t.Fatalf("%s was promoted, want %s", other.Name, promoted.Name)
		}
		got, err := promoted.Query(ctx, recovering)
		return errors.Join(err, await.Equal(got, "f"))
	}, await.Limit(3*matchWait), await.Every(200*time.Millisecond))
	took := time.Since(killed)
	t.Logf("%s was promoted after %.1f s", promoted.Name, took.Seconds())
	if !fetches && took < matchWait {
		t.Errorf("%s was promoted after %v, want at least %v", promoted.Name, took, matchWait)
	}
	if got, err := count(promoted)(ctx); err != nil || got != all {
		t.Errorf("%s has %s rows (%v), want %s", promoted.Name, got, err, all)
	}

	t.must(unblock())
	t.awaitClient(other, pgserver.AppDatabase, "'writ' || 'ten'", "written")
	t.awaitResult(other.Name+" has all rows", all, count(other))
	if fetches {
		t.awaitProblem(promoted, "host_differs", differing)
		return
	}
	t.awaitProblem(promoted, "primary_lacks", differing)
	t.run(promoted, "status", false, "install: the collation public.rare of database shop")
}
