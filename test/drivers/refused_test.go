package drivers

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// An application runs statements in the way that is usual with its driver.
type application struct {
	alone, inTransaction func(statement string) error
}

// TestRefused checks that each driver can continue after pgproxy has refused a transaction or a SET.
func TestRefused(t *testing.T) {
	c := pgtest.StartCluster(t, pgtest.Options{})
	must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, "SET ROLE app; CREATE TABLE tried (what text, n serial)"))
	binary := proxytest.Build(t)
	bin, err := pgserver.FindBinaries()
	must(t, err)
	for _, mode := range []string{"session", "transaction"} {
		proxy := proxytest.StartWith(t, binary, c, proxytest.Options{
			Operator: true, Watched: true, Sections: "pool: {mode: " + mode + "}\n",
		})
		operator, err := pcp.NewClient(pcp.Target{Socket: proxy.Socket})
		must(t, err)
		t.Cleanup(operator.Close)
		to := target{port: proxy.Port, cluster: c, bin: bin}
		for name, start := range applications {
			t.Run(mode+"/"+name, func(t *testing.T) { checkRefusals(t, to, operator, proxy.Config, start(t, to)) })
		}
	}
}

// refuseAll makes pgproxy refuse each statement after a moment, until the caller resumes. hold.timeout also limits the
// logins to the primary, so it is short only during the pause.
func refuseAll(t *testing.T, operator *pcp.Client, config string) (resume func()) {
	t.Helper()
	usual, err := os.ReadFile(config)
	must(t, err)
	load := func(text string) {
		must(t, atomicfile.Write(config, []byte(text), 0o644))
		_, err := operator.Reload(t.Context())
		must(t, err)
	}
	_, err = operator.Pause(t.Context(), time.Minute, 0, func([]pcp.Session) error { return nil })
	must(t, err)
	load(string(usual) + "\nhold: {timeout: 20ms}\n")
	return func() {
		load(string(usual))
		_, err := operator.Resume(t.Context())
		must(t, err)
	}
}

func checkRefusals(t *testing.T, to target, operator *pcp.Client, config string, app application) {
	const kept, refused = "INSERT INTO tried VALUES ('kept')", "INSERT INTO tried VALUES ('refused')"
	refuse := func(run func(string) error) {
		t.Helper()
		defer refuseAll(t, operator, config)()
		if err := run(refused); err == nil || !strings.Contains(err.Error(), "57P03") {
			t.Errorf("%s during a pause: %v, want 57P03", refused, err)
		}
	}
	must(t, app.alone("DELETE FROM tried"))
	refuse(app.inTransaction)
	must(t, app.inTransaction(kept))
	refuse(app.inTransaction)
	must(t, app.alone(kept))
	refuse(app.alone)
	must(t, app.alone(kept))
	resume := refuseAll(t, operator, config)
	err := app.alone("SET app.word = 'later'")
	resume()
	must(t, err)
	must(t, app.inTransaction("INSERT INTO tried VALUES (current_setting('app.word'))"))
	got, err := to.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT string_agg(what, ' ' ORDER BY n) FROM tried")
	if want := "kept kept kept later"; got != want {
		t.Errorf("the table has %q (%v), want %q", got, err, want)
	}
}

var applications = map[string]func(*testing.T, target) application{
	"pgx": func(t *testing.T, to target) application { return pgxApplication(t.Context(), to.connect(t)) },
	"pgxpool": func(t *testing.T, to target) application {
		pool, err := pgxpool.New(t.Context(), to.dsn())
		must(t, err)
		t.Cleanup(pool.Close)
		return pgxApplication(t.Context(), pool)
	},
	"pgx in database/sql": sqlApplication("pgx"),
	"pq":                  sqlApplication("postgres"),
	"psycopg":             psycopgApplication("implicit"),
	"psycopg block":       psycopgApplication("block"),
	"psycopg pipeline":    psycopgApplication("pipeline"),
	"node-postgres": func(t *testing.T, to target) application {
		ask := dialog(t, to.command(t, nil, "node", "--no-deprecation", filepath.Join(nodePrograms(t), "refused.js")))
		return application{ask("alone %s"), ask("transaction %s")}
	},
	"psql": func(t *testing.T, to target) application {
		ask := dialog(t, to.command(t, nil, to.tool("psql"), "-Xq"))
		return application{ask("%s;\n\\echo :SQLSTATE"), ask("BEGIN; %s;\n\\set result :SQLSTATE\nCOMMIT;\n\\echo :result")}
	},
}

// pgxDatabase is a connection or a pool.
type pgxDatabase interface {
	Begin(context.Context) (pgx.Tx, error)
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
}

func pgxApplication(ctx context.Context, db pgxDatabase) application {
	run := func(on pgxDatabase, statement string) error {
		_, err := on.Exec(ctx, statement)
		return err
	}
	return application{
		alone: func(statement string) error { return run(db, statement) },
		inTransaction: func(statement string) error {
			return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return run(tx, statement) })
		},
	}
}

func sqlApplication(driver string) func(*testing.T, target) application {
	return func(t *testing.T, to target) application {
		db, err := sql.Open(driver, strings.Replace(to.dsn(), "prefer", "disable", 1))
		must(t, err)
		t.Cleanup(func() { db.Close() })
		return application{
			alone: func(statement string) error {
				_, err := db.ExecContext(t.Context(), statement)
				return err
			},
			inTransaction: func(statement string) error {
				tx, err := db.BeginTx(t.Context(), nil)
				if err != nil {
					return err
				}
				if _, err := tx.ExecContext(t.Context(), statement); err != nil {
					return errors.Join(err, tx.Rollback())
				}
				return tx.Commit()
			},
		}
	}
}

func psycopgApplication(style string) func(*testing.T, target) application {
	return func(t *testing.T, to target) application {
		script, err := filepath.Abs("python/refused.py")
		must(t, err)
		ask := dialog(t, to.command(t, nil, "/usr/bin/python3", script, style))
		return application{ask("alone %s"), ask("transaction %s")}
	}
}

// dialog starts a program that answers each command with a line that begins with an SQLSTATE. ask turns the format
// of a command into a function that runs it.
func dialog(t *testing.T, cmd *exec.Cmd) (ask func(format string) func(statement string) error) {
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = t.Output()
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // The end of the test's context kills the program.
	lines := bufio.NewReader(out)
	return func(format string) func(string) error {
		return func(statement string) error {
			if _, err := fmt.Fprintf(in, format+"\n", statement); err != nil {
				return err
			}
			if line, err := lines.ReadString('\n'); line != "00000\n" {
				return errors.Join(errors.New(line), err)
			}
			return nil
		}
	}
}
