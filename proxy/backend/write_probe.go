package backend

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// beginProbeSQL begins the transaction that tests whether the primary accepts writes. It selects two values:
// whether the server's configuration makes transactions read-only by default, and whether the role may emit a
// logical decoding message. A read-only default for the monitor role alone is ignored, because it does not
// affect clients. The commit uses the configured synchronous_commit, but waits at least for the local flush.
const beginProbeSQL = `BEGIN READ WRITE; SET application_name = 'pgproxy write probe';
SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '2s';
SELECT set_config('synchronous_commit', 'local', true) WHERE current_setting('synchronous_commit') = 'off';
SELECT (SELECT setting::boolean AND source IN ('configuration file', 'command line', 'global') FROM pg_settings WHERE name = 'default_transaction_read_only'),
	(SELECT bool_and(has_function_privilege(oid, 'EXECUTE')) FROM pg_proc WHERE proname = 'pg_logical_emit_message')`

// writableRolesSQL selects whether a role or a database overrides a read-only default, so that some clients can write.
const writableRolesSQL = `SELECT EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) s WHERE s ~* '^default_transaction_read_only=(of|[fn0])')`

// The write probe needs no table. It writes a logical decoding message to the WAL, which subscribers ignore.
// That alone would succeed on a full disk, because WAL segments are allocated in advance, so the probe also
// makes the server write a temporary file.
const (
	writeWALSQL  = "SELECT pg_logical_emit_message(true, 'pgproxy', '')"
	writeFileSQL = "SET LOCAL work_mem = '64kB'; SET LOCAL temp_tablespaces = ''; SELECT count(*) FROM generate_series(1, 3000)"
)

// ProbeWrite logs in on the primary as the monitor role, makes a small write and commits it. It reports its
// progress by calling reached before the write and before the commit. Like a client's connection, it works
// only while this member holds the lease on the primary. If ctx ends while the commit is waiting, the driver
// cancels the commit.
func (c *Connector) ProbeWrite(ctx context.Context, primary cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error {
	t, err := c.deps.Term(primary)
	if err != nil {
		return err
	}
	conn, err := c.OpenMonitor(ctx, primary, t, "", authQueryTimeout)
	if err != nil {
		if refusesRole(err) && c.canLookUpRoles(ctx) {
			// Only the monitor role was refused, which says nothing about writes. Clients can still log in,
			// and the health checks report the refusal.
			return cluster.ErrNoVerdict
		}
		return err
	}
	defer conn.Close()
	reached(cluster.StepWrite, 0)
	lsn, err := probeWrite(ctx, conn.PgConn())
	if err != nil {
		return err
	}
	reached(cluster.StepCommit, lsn)
	_, err = conn.PgConn().Exec(ctx, "COMMIT").ReadAll()
	return err
}

// probeWrite begins a transaction and writes in it. It returns the LSN of its WAL record, or 0 if the role
// or the server cannot emit one.
func probeWrite(ctx context.Context, conn *pgconn.PgConn) (lsn cluster.LSN, err error) {
	row, err := lastRow(ctx, conn, beginProbeSQL)
	if err != nil {
		return 0, err
	}
	if string(row[0]) == "t" {
		// The monitor role may lack the privilege for that catalog. The default is then all that is known.
		if writable, err := lastRow(ctx, conn, writableRolesSQL); err != nil || string(writable[0]) != "t" {
			return 0, &pgconn.PgError{Severity: "ERROR", Code: pgerrcode.ReadOnlySQLTransaction, Message: "default_transaction_read_only is on"}
		}
	}
	if string(row[1]) == "t" {
		if row, err = lastRow(ctx, conn, "SAVEPOINT message; "+writeWALSQL); err == nil {
			lsn, err = cluster.ParseLSN(string(row[0]))
		} else if pgprobe.Unavailable(err) != "" {
			// A standby also refuses the message, but it has already refused BEGIN READ WRITE.
			_, err = conn.Exec(ctx, "ROLLBACK TO message").ReadAll()
		}
		if err != nil {
			return 0, err
		}
	}
	_, err = lastRow(ctx, conn, "SAVEPOINT file; "+writeFileSQL)
	// Ignore an error from exceeding temp_file_limit, because it does not mean that the server cannot write.
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == pgerrcode.ConfigurationLimitExceeded {
		_, err = conn.Exec(ctx, "ROLLBACK TO file").ReadAll()
	}
	return lsn, err
}

// lastRow runs the statements in sql and returns the single row of the last one.
func lastRow(ctx context.Context, conn *pgconn.PgConn, sql string) ([][]byte, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) == 0 || len(results[len(results)-1].Rows) != 1 {
		return nil, errors.New("the query that tests writes on the server did not return exactly one row")
	}
	return results[len(results)-1].Rows[0], nil
}

// refusesRole reports whether a login failed for a reason that concerns only the monitor role or its database.
func refusesRole(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (pgerrcode.IsInvalidAuthorizationSpecification(e.Code) || e.Routine == "InitializeSessionUserId" || e.Routine == "CheckMyDatabase")
}

// canLookUpRoles reports whether the auth query can still run, on an existing connection or on a standby.
func (c *Connector) canLookUpRoles(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return c.monitor.onAny(ctx, func(ctx context.Context, conn *MonitorConn) error { return conn.Ping(ctx) }) == nil
}
