package transparency

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/wirescript"
)

const scriptDir = "../../proxy/testdata/wire"

// startCluster starts the cluster that the scripts are written for.
func startCluster(t *testing.T) *environment {
	t.Helper()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 2, Settings: map[string]string{
		"max_prepared_transactions": "10",
		// Autovacuum could change the output of EXPLAIN or a notice.
		"autovacuum": "off",
	}})
	env := &environment{cluster: c, conns: make(map[*pgtest.Server]*pgx.Conn)}
	t.Cleanup(env.close)
	fixtures, err := os.ReadFile(filepath.Join(scriptDir, "fixtures.sql"))
	if err != nil {
		t.Fatal(err)
	}
	if err := env.Exec(t.Context(), string(fixtures)); err != nil {
		t.Fatalf("make fixtures: %v", err)
	}
	return env
}

// versionSuffix matches the name of a script that only some major versions of PostgreSQL can run.
var versionSuffix = regexp.MustCompile(`-(since|before)-(\d+)\.txt$`)

// scripts parses the scripts for the server's version and returns them sorted by file name.
func scripts(t *testing.T) []*wirescript.Script {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(scriptDir, "*.txt"))
	if err != nil {
		t.Fatal(err)
	}
	if len(files) == 0 {
		t.Fatalf("no scripts in %s", scriptDir)
	}
	var all []*wirescript.Script
	for _, f := range files {
		if m := versionSuffix.FindStringSubmatch(f); m != nil {
			if limit, _ := strconv.Atoi(m[2]); (pgtest.Major(t) >= limit) != (m[1] == "since") {
				t.Logf("%s is for other versions of PostgreSQL", filepath.Base(f))
				continue
			}
		}
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		s, err := wirescript.Parse(strings.TrimSuffix(filepath.Base(f), ".txt"), text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, s)
	}
	return all
}

// environment gives scripts direct access to the cluster. It keeps one superuser session per server.
type environment struct {
	cluster *pgtest.Cluster
	conns   map[*pgtest.Server]*pgx.Conn
}

func (e *environment) close() {
	for _, c := range e.conns {
		_ = c.Close(context.Background()) // The servers are about to stop anyway.
	}
}

// runner returns a Runner that runs scripts against address.
func (e *environment) runner(address string) *wirescript.Runner {
	return &wirescript.Runner{Address: address, Password: pgtest.Password, Environment: e}
}

func (e *environment) conn(ctx context.Context, s *pgtest.Server) (*pgx.Conn, error) {
	if c := e.conns[s]; c != nil && !c.IsClosed() {
		return c, nil
	}
	c, err := s.Conn(ctx, pgtest.AppDatabase, pgtest.Superuser)
	if err != nil {
		return nil, err
	}
	e.conns[s] = c
	return c, nil
}

// Exec implements wirescript.Environment.
func (e *environment) Exec(ctx context.Context, sql string) error {
	c, err := e.conn(ctx, e.cluster.Primary())
	if err != nil {
		return err
	}
	if err := c.PgConn().Exec(ctx, sql).Close(); err != nil {
		return fmt.Errorf("execute on the primary: %w", err)
	}
	return nil
}

// Await implements wirescript.Environment.
func (e *environment) Await(ctx context.Context, query string) error {
	return e.awaitOn(ctx, query, e.cluster.Servers...)
}

// awaitOn waits until the query is true on one of the servers.
func (e *environment) awaitOn(ctx context.Context, query string, servers ...*pgtest.Server) error {
	return await.Poll(ctx, query+" is true", func(ctx context.Context) error {
		for _, s := range servers {
			c, err := e.conn(ctx, s)
			if err != nil {
				return await.Stop(err)
			}
			var ok bool
			if err := c.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(&ok); err != nil {
				return await.Stop(fmt.Errorf("ask server %s: %w", s.Name, err))
			}
			if ok {
				return nil
			}
		}
		return errors.New("it is false")
	}, await.Every(5*time.Millisecond)) // a script may wait for a statement that runs only briefly
}

// Catchup implements wirescript.Environment. It is like pgtest.Cluster.WaitForCatchup but reuses connections,
// because it runs before every script.
func (e *environment) Catchup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	c, err := e.conn(ctx, e.cluster.Primary())
	if err != nil {
		return err
	}
	var lsn string
	if err := c.QueryRow(ctx, "SELECT pg_logical_emit_message(true, 'test', '')::text", pgx.QueryExecModeSimpleProtocol).Scan(&lsn); err != nil {
		return fmt.Errorf("write to the log: %w", err)
	}
	for _, s := range e.cluster.Standbys() {
		if err := e.awaitOn(ctx, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'", s); err != nil {
			return err
		}
	}
	return nil
}

// mustRun runs a script and returns its transcript. It fails the test on error.
func mustRun(t *testing.T, r *wirescript.Runner, s *wirescript.Script) *wirescript.Transcript {
	t.Helper()
	transcript, err := r.Run(t.Context(), s)
	if err != nil {
		t.Fatalf("%v\ntranscript so far:\n%s", err, transcript)
	}
	return transcript
}
