package scenario

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// registers creates the table of registers. A register is a list of words, and each round uses a new one.
const registers = "CREATE TABLE IF NOT EXISTS registers (id text PRIMARY KEY, list text NOT NULL)"

// statements are the statements of a registerClient. The query for opRead calls pg_backend_pid, whose result
// differs between servers, so pgproxy sends it to the primary.
var statements = map[opKind]string{
	opAppend:     "UPDATE registers SET list = list || $2 WHERE id = $1 RETURNING list",
	opRead:       "SELECT list FROM registers WHERE id = $1 AND pg_backend_pid() <> length($2)",
	opReadAnyone: "SELECT list FROM registers WHERE id = $1 AND length($2) = 0",
}

// registerClient appends to a register and reads it. It uses a very long timeout, because a canceled commit
// would become visible to other sessions before a standby has received it.
type registerClient struct {
	name, register string
	config         func() *pgx.ConnConfig
	random         *rand.Rand
	// inTransactions makes the client behave like a framework: it sends simple queries with the values in the text, and runs
	// each operation in a transaction that reads first.
	inTransactions bool

	history []op // may be read only after run has returned
}

// run sends random operations until ctx is canceled. It lets a running statement finish.
func (c *registerClient) run(ctx context.Context) {
	tick := time.NewTicker(4 * pace)
	defer tick.Stop()
	var conn *pgx.Conn
	defer func() { ledger.HangUp(conn) }()
	for session, number := 0, 0; ; number++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = pgx.ConnectConfig(ctx, c.config()); err != nil {
				conn = nil
				continue
			}
			session++
		}
		o := op{client: c.name, session: session, kind: opKind(1 + c.random.IntN(3))}
		if o.kind == opAppend {
			o.word = fmt.Sprintf("%s.%d ", c.name, number)
		}
		if c.inTransactions {
			c.transact(conn, o, number)
			continue
		}
		c.history = append(c.history, c.ask(conn, o))
	}
}

func (c *registerClient) ask(conn *pgx.Conn, o op) op {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	o.sent = time.Now()
	o.err = conn.QueryRow(ctx, statements[o.kind], c.register, o.word).Scan(&o.list)
	o.done = time.Now()
	o.outcome = ledger.OutcomeOf(o.err)
	return o
}

// transact records a read and then o, which run in one transaction. number is the constant that varies. COMMIT shares the
// query string of o, so that a client that is cut off holds no lock on the register.
func (c *registerClient) transact(conn *pgx.Conn, o op, number int) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	if conn.PgConn().Exec(ctx, "BEGIN").Close() != nil {
		ledger.HangUp(conn)
		return
	}
	run := func(o op, sql string) bool {
		o.sent = time.Now()
		results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
		if err == nil && len(results[0].Rows) == 0 {
			err = pgx.ErrNoRows
		}
		if o.done, o.err, o.outcome = time.Now(), err, ledger.OutcomeOf(err); err == nil {
			o.list = string(results[0].Rows[0][0])
		}
		c.history = append(c.history, o)
		return err == nil
	}
	read := op{client: o.client, session: o.session, kind: opReadAnyone}
	if run(read, fmt.Sprintf("SELECT list FROM registers WHERE id = '%s' AND id <> '%d'", c.register, number)) {
		run(o, strings.NewReplacer("$1", "'"+c.register+"'", "$2", "'"+o.word+"'").Replace(statements[o.kind])+"; COMMIT")
	}
	if conn.PgConn().TxStatus() != 'I' && conn.PgConn().Exec(ctx, "ROLLBACK").Close() != nil {
		ledger.HangUp(conn)
	}
}
