package routing

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	beginReport   = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
	declareCursor = "DECLARE c CURSOR FOR TABLE fixed"
)

// TestRepeatableRead checks that a report starts on the primary, wherever its isolation level comes from, unless the user
// has asked for standbys.
func TestRepeatableRead(t *testing.T) {
	f := newFixture(t, "CREATE TABLE fixed AS SELECT 0 AS v")
	start := func(t *testing.T, balance string, primaryWeight int) counted {
		p := f.start(t, proxytest.Options{
			Balance: "consistency: eventual, " + balance, Weights: map[string]int{"h1": primaryWeight, "h2": 100, "h3": 100}, Operator: true,
		})
		f.awaitStandbys(t, p)
		return counted{p}
	}
	awaitReason := func(t *testing.T, p counted, options, begin, want string) {
		t.Helper()
		await.Until(t, fmt.Sprintf("the read after %q with %q has the reason %s", begin, options, want), func(ctx context.Context) error {
			conn, err := pgconn.Connect(ctx, p.DSN(pgtest.AppDatabase, pgtest.AppUser)+" "+options)
			must(t, err)
			defer conn.Close(ctx)
			must(t, conn.Exec(ctx, begin).Close())
			return await.Equal(strings.Fields(p.run(t, conn, simple, aRead))[0], want)
		})
	}
	p := start(t, "redirects: [{application: any, to: standby}, {application: named, to: h3}]", 1)
	t.Run("default", func(t *testing.T) {
		p.checkScripts(t, []string{
			beginReport + "; TABLE fixed -> repeatable_read; " + declareCursor + " -> batch; COMMIT",
			"BEGIN READ ONLY; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TABLE fixed -> transaction_mode; " + declareCursor + " -> batch; COMMIT",
			"BEGIN READ ONLY; SET transaction_isolation = 'repeatable read'; TABLE fixed -> transaction_mode; " + declareCursor + " -> batch; COMMIT",
		})
		awaitReason(t, p, "default_transaction_isolation='repeatable read'", "BEGIN READ ONLY", "repeatable_read")
	})
	t.Run("in a pipeline behind work on a standby", func(t *testing.T) {
		for _, first := range [][]string{{aRead}, {"BEGIN READ ONLY", aRead, "COMMIT"}} {
			conn := connect(t, p.Proxy)
			pipeline := conn.StartPipeline(t.Context())
			for _, sql := range first {
				pipeline.SendQueryParams("/* pgproxy: standby */ "+sql, nil, nil, nil, nil)
				pipeline.SendPipelineSync()
			}
			pipeline.SendQueryParams(beginReport, nil, nil, nil, nil)
			pipeline.SendQueryParams(aRead, nil, nil, nil, nil)
			must(t, pipeline.Sync())
			must(t, pipeline.Close())
			must(t, conn.Exec(t.Context(), declareCursor).Close())
		}
	})
	t.Run("asked for standbys", func(t *testing.T) {
		awaitReason(t, p, "", "/* pgproxy: standby */ "+beginReport, "standby")
		awaitReason(t, p, "application_name=any", beginReport, "standby")
		awaitReason(t, p, "application_name=named", beginReport, "standby")
		awaitReason(t, start(t, "repeatable_read: balanced", 1), "", beginReport, "standby")
		awaitReason(t, start(t, "repeatable_read: primary", 0), "", beginReport, "standby")
	})
	t.Run("default of the servers", func(t *testing.T) {
		awaitReason(t, p, "", "BEGIN READ ONLY", "standby")
		f.setEverywhere(t, "default_transaction_isolation", "repeatable read")
		awaitReason(t, p, "", "BEGIN READ ONLY", "repeatable_read")
	})
}

// setEverywhere changes a setting in the configuration of each server.
func (f *fixture) setEverywhere(t *testing.T, name, value string) {
	t.Helper()
	for _, s := range f.Servers {
		must(t, s.Exec(t.Context(), "postgres", fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", name, value)))
		must(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
		must(t, s.AwaitTrue(t.Context(), fmt.Sprintf("SELECT current_setting('%s') = '%s'", name, value)))
	}
}
