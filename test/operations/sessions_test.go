package operations

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// watched is a running pgproxy whose clients block each other.
type watched struct {
	*running
	pg         *pgtest.Cluster
	statements sync.WaitGroup
}

func startWatched(t *testing.T, binary string, pg *pgtest.Cluster, pool string) *watched {
	p := proxytest.StartWith(t, binary, pg, proxytest.Options{
		Balance: "consistency: eventual", Sections: "pool: {" + pool + "}\n", Metrics: true, Operator: true,
	})
	w := &watched{running: &running{Proxy: p, t: t, binary: binary}, pg: pg}
	t.Cleanup(w.statements.Wait)
	return w
}

// client connects through pgproxy under an application name, and runs the statements.
func (w *watched) client(name string, statements ...string) *pgx.Conn {
	w.t.Helper()
	config, err := pgx.ParseConfig(w.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		w.t.Fatal(err)
	}
	config.RuntimeParams["application_name"] = name
	conn, err := pgx.ConnectConfig(w.t.Context(), config)
	return w.use(conn, err, statements)
}

// direct connects to the primary without pgproxy, and runs the statements.
func (w *watched) direct(statements ...string) *pgx.Conn {
	w.t.Helper()
	conn, err := w.pg.Primary().Conn(w.t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	return w.use(conn, err, statements)
}

func (w *watched) use(conn *pgx.Conn, err error, statements []string) *pgx.Conn {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		w.statements.Wait() // the test's context has ended them
		_ = conn.Close(context.Background())
	})
	for _, sql := range statements {
		if _, err := conn.Exec(w.t.Context(), sql); err != nil {
			w.t.Fatalf("%s: %v", sql, err)
		}
	}
	return conn
}

// start runs a statement in the background. The channel receives its result.
func (w *watched) start(conn *pgx.Conn, sql string, args ...any) <-chan error {
	done := make(chan error, 1)
	w.statements.Go(func() {
		_, err := conn.Exec(w.t.Context(), sql, args...)
		done <- err
	})
	return done
}

func (w *watched) command(args ...string) string {
	w.t.Helper()
	out, err := exec.CommandContext(w.t.Context(), w.binary, append(args, "--socket", w.Socket)...).CombinedOutput()
	if err != nil {
		w.t.Fatalf("pgproxy %q: %v\n%s", args, err, out)
	}
	return string(out)
}

// awaitSession waits until the application's state, server, wait, blockers and statement are want, and returns its session.
func (w *watched) awaitSession(name, want string) (s pcp.Session) {
	w.t.Helper()
	await.Until(w.t, "pgproxy sessions describes "+name, func(context.Context) error {
		var all []pcp.Session
		if err := json.Unmarshal([]byte(w.command("sessions", "-o", "json")), &all); err != nil {
			return err
		}
		i := slices.IndexFunc(all, func(s pcp.Session) bool { return s.Application == name })
		if i < 0 {
			return fmt.Errorf("the sessions are %+v", all)
		}
		s = all[i]
		return await.Equal(strings.Join([]string{s.State, s.RunsOn, s.WaitsFor, strings.Join(s.BlockedBy, ","), s.Statement}, "|"), want)
	})
	return s
}

func (w *watched) awaitText(want string, args ...string) (out string) {
	w.t.Helper()
	await.Until(w.t, fmt.Sprintf("pgproxy %q prints %q", args, want), func(context.Context) error {
		if out = w.command(args...); !strings.Contains(out, want) {
			return fmt.Errorf("it prints\n%s", out)
		}
		return nil
	})
	return out
}

// awaitMetrics waits until /metrics has each series of the user app, given as its name's end and its value.
func (w *watched) awaitMetrics(want ...string) {
	w.t.Helper()
	await.Until(w.t, fmt.Sprintf("the metrics have %q", want), func(context.Context) error {
		text := w.open("/metrics")
		for _, series := range want {
			if line := "\npgproxy_user_" + strings.Replace(series, " ", `{database="app",user="app"} `, 1) + "\n"; !strings.Contains(text, line) {
				_, rest, _ := strings.Cut(text, "\npgproxy_user_")
				return fmt.Errorf("%q is not in\n%s", line, rest[:min(len(rest), 3000)])
			}
		}
		return nil
	})
}

func (w *watched) succeeds(done <-chan error) {
	w.t.Helper()
	if err := <-done; err != nil {
		w.t.Fatal(err)
	}
}

// TestWhoBlocksWhom follows "Clients wait" in docs/troubleshooting.md, and checks the metrics by database and user.
func TestWhoBlocksWhom(t *testing.T) {
	binary := proxytest.Build(t)
	pg := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_prepared_transactions": "1"}})
	if err := pg.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE n (n int); CREATE TABLE other (n int); GRANT ALL ON n, other TO app"); err != nil {
		t.Fatal(err)
	}
	const (
		onStandby = "/* pgproxy: standby */ SELECT count(*) FROM other"
		migration = "ALTER TABLE n ALTER n SET DEFAULT 1"
	)
	for _, mode := range []string{"session", "transaction"} {
		t.Run("a write behind a migration in "+mode+" mode", func(t *testing.T) {
			w := startWatched(t, binary, pg, "mode: "+mode)
			w.client("forgotten", "BEGIN", "INSERT INTO n VALUES (0)")
			holder := w.awaitSession("forgotten", "idle in transaction|h1|||INSERT INTO n VALUES (0)")
			migrator := w.direct()
			migrated := w.start(migrator, migration)
			await.Until(t, "the migration waits", func(ctx context.Context) error {
				got, _ := pg.Primary().QueryValue(ctx, pgtest.AppDatabase, "SELECT count(*)::text FROM pg_locks WHERE NOT granted")
				return await.Equal(got, "1")
			})
			shop := w.client("shop")
			await.True(t, "the session has read on the standby", func() bool {
				var standby bool
				return shop.QueryRow(t.Context(), "/* pgproxy: standby */ SELECT pg_is_in_recovery()").Scan(&standby) == nil && standby
			})
			inserted := w.start(shop, "INSERT INTO n VALUES ($1)", 7)
			w.awaitSession("shop", fmt.Sprintf("active|h1|lock|pid %d|INSERT INTO n VALUES ($1)", migrator.PgConn().PID()))
			out := w.awaitText("To end it: pgproxy kill "+holder.Name()+"\n", "sessions", "--database", "app", "--user", "app", "--state", "active")
			if strings.Count(out, "forgotten") != 1 {
				t.Errorf("pgproxy sessions --state active printed\n%s\nwant the blocker only below the table", out)
			}
			w.command("kill", holder.Name())
			w.succeeds(migrated)
			w.succeeds(inserted)

			const sleep = "/* pgproxy: standby */ SELECT pg_sleep(600) WHERE pg_is_in_recovery()"
			w.statements.Go(func() {
				for err := error(nil); err == nil; { // the primary may take the first attempts
					_, err = shop.Exec(t.Context(), sleep)
				}
			})
			reader := w.awaitSession("shop", "active|h2|PgSleep||"+sleep)
			if d := reader.OnPrimary("h1"); d != 0 {
				t.Errorf("OnPrimary() = %v for a read on the standby, want 0", d)
			}
			w.command("kill", reader.Name())
		})
	}
	t.Run("other blockers, and no pg_monitor", func(t *testing.T) {
		w := startWatched(t, binary, pg, "mode: session")
		locker := w.client("locker", "SELECT pg_advisory_lock(1)")
		holder := w.awaitSession("locker", "idle||||")
		shop := w.client("shop", onStandby)
		done := w.start(shop, "SELECT pg_advisory_xact_lock(1)")
		w.awaitSession("shop", "active|h1|lock|"+holder.Name()+"|SELECT pg_advisory_xact_lock(1)")
		w.succeeds(w.start(locker, "SELECT pg_advisory_unlock(1)"))
		w.succeeds(done)

		admin := w.direct("BEGIN", "LOCK n", "PREPARE TRANSACTION 'x'")
		done = w.start(shop, "INSERT INTO n VALUES (8)")
		w.awaitSession("shop", "active|h1|lock|prepared|INSERT INTO n VALUES (8)")
		w.awaitText("pg_prepared_xacts", "sessions")
		w.succeeds(w.start(admin, "ROLLBACK PREPARED 'x'"))
		w.succeeds(done)

		pid := w.direct("REVOKE pg_monitor FROM "+pgtest.MonitorUser, "BEGIN", "LOCK n").PgConn().PID()
		done = w.start(shop, "INSERT INTO n VALUES (9)")
		w.awaitSession("shop", fmt.Sprintf("active|h1|lock|pid %d|insert into n values (?)", pid))
		terminate := fmt.Sprintf("SELECT pg_terminate_backend(%d)", pid)
		w.awaitText("To end it, run on h1: "+terminate, "sessions")
		w.succeeds(w.start(admin, terminate))
		w.succeeds(done)
	})
	t.Run("a full pool, and the metrics", func(t *testing.T) {
		w := startWatched(t, binary, pg, "mode: transaction, size: 1, wait: 10m")
		holder, shop := w.client("holder"), w.client("shop")
		if text := w.open("/metrics"); strings.Contains(text, "pgproxy_user_") {
			t.Error("/metrics has series by user without the token or metrics.by_user")
		}
		w.edit("metrics: {", "metrics: {by_user: true, ")
		w.command("reload")
		w.awaitMetrics("clients 2", "waiting_clients 0", "errors_total 0")
		ended := 2 + w.Metric(t, `pgproxy_user_transactions_total{database="app",user="app"}`) // proxytest has run some
		w.use(holder, nil, []string{"BEGIN", "INSERT INTO n VALUES (1)"})
		done := w.start(shop, "DELETE FROM n WHERE n = 5")
		w.awaitSession("shop", "held||pool||delete from n where n = ?")
		w.awaitMetrics("waiting_clients 1")
		// No server sees the error of a statement that is canceled in the pool's queue.
		if err := shop.PgConn().CancelRequest(t.Context()); err != nil || code(<-done) != "57014" {
			t.Fatalf("the waiting statement was not canceled: %v", err)
		}
		w.use(holder, nil, []string{"COMMIT"})
		if err := <-w.start(shop, "INSERT INTO n VALUES (1 / 0)"); code(err) != "22012" {
			t.Fatalf("the statement returned %v, want a division by zero", err)
		}
		_ = holder.Close(t.Context())
		w.awaitMetrics("clients 1", "waiting_clients 0", "errors_total 2",
			fmt.Sprint("transactions_total ", ended), fmt.Sprint("transaction_duration_seconds_count ", ended))

		const token = "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE="
		tokenFile := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(tokenFile, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		w.edit("by_user: true, ", "", "pcp: {", fmt.Sprintf("pcp: {token_file: %q, ", tokenFile))
		w.Crash(t)
		await.Until(t, "a client logs in again", func(ctx context.Context) error {
			conn, err := w.connect()
			if err != nil {
				return err
			}
			return conn.Close(ctx)
		})
		secure := strings.Replace(w.Metrics, "http:", "https:", 1)
		await.True(t, "the token shows the series", func() bool { return showsUsers(t, secure, token) })
		if showsUsers(t, secure, "wrong") || showsUsers(t, w.Metrics, token) {
			t.Error("/metrics has series by user for a wrong token or without TLS")
		}
	})
}

// showsUsers reports whether the metrics at url have series by user for a request with the token.
func showsUsers(t *testing.T, url, token string) bool {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+token)
	selfSigned := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	response, err := selfSigned.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %v", url, response.Status, err)
	}
	return strings.Contains(string(text), `pgproxy_user_clients{database="app",user="app"}`)
}
