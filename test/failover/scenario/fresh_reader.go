package scenario

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

const (
	readList    = "SELECT list FROM registers WHERE id = $1"
	standbyHint = "/* pgproxy: standby */ "
)

// readWay is one way in which a client can read a register.
type readWay struct {
	name    string
	connect bool   // the read is the first statement of its session
	begin   string // begins a transaction before the append that the read follows, or is empty
	sql     string
	mode    pgx.QueryExecMode
}

var readWays = []readWay{
	{name: "prepared", sql: readList, mode: pgx.QueryExecModeCacheStatement},
	{name: "simple query", sql: readList, mode: pgx.QueryExecModeSimpleProtocol},
	{name: "with a hint", sql: standbyHint + readList, mode: pgx.QueryExecModeExec},
	{name: "first in a session", connect: true, sql: readList, mode: pgx.QueryExecModeExec},
	{name: "later in a transaction", begin: "BEGIN READ ONLY; SELECT count(*) FROM registers", sql: readList, mode: pgx.QueryExecModeCacheStatement},
	{name: "first in a repeatable read", begin: standbyHint + "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", sql: readList, mode: pgx.QueryExecModeExec},
}

// freshReader reads a register as soon as another client's append is acknowledged, when a standby is most likely to lack
// that append. It never writes, so only rule 26 keeps its reads from being stale.
type freshReader struct {
	registerSession
	random *rand.Rand
}

// run reads in drawn ways until ctx is canceled. It pauses between its reads, because pgproxy moves a quick series of
// reads to the primary.
func (f *freshReader) run(ctx context.Context) {
	defer f.hangUp()
	for ctx.Err() == nil {
		way := readWays[f.random.IntN(len(readWays))]
		if way.connect {
			f.hangUp()
		}
		if f.ensureConnected(ctx) && f.read(ctx, way) != nil {
			f.hangUp()
		}
		sleep.For(ctx, pace+time.Duration(f.random.Int64N(int64(3*pace))))
	}
}

// read records one read. It gives up after statementTimeout, so that new reads and sessions arrive throughout an outage.
func (f *freshReader) read(ctx context.Context, way readWay) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), statementTimeout)
	defer cancel()
	if way.begin != "" {
		if err := f.conn.PgConn().Exec(ctx, way.begin).Close(); err != nil {
			return err
		}
	}
	select {
	case <-f.register.appended.Next():
	case <-time.After(4 * pace):
	}
	o := f.newOp(opReadAnyone)
	o.way, o.sent = way.name, time.Now()
	o.err = f.conn.QueryRow(ctx, way.sql, way.mode, f.register.name).Scan(&o.list)
	o.done, o.outcome = time.Now(), ledger.OutcomeOf(o.err)
	err := o.err
	if err == nil {
		err = f.conn.QueryRow(ctx, "SHOW pgproxy_route", pgx.QueryExecModeSimpleProtocol).Scan(&o.route, nil)
	}
	f.record(o)
	if err == nil && way.begin != "" {
		err = f.conn.PgConn().Exec(ctx, "COMMIT").Close()
	}
	return err
}
