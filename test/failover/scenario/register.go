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

// statements are the statements of a registerClient. The query for opRead calls pg_backend_pid, whose result
// differs between servers, so pgproxy sends it to the primary.
var statements = map[opKind]string{
	opAppend:     "UPDATE registers SET list = list || $2 WHERE id = $1 RETURNING list",
	opRead:       "SELECT list FROM registers WHERE id = $1 AND pg_backend_pid() <> length($2)",
	opReadAnyone: "SELECT list FROM registers WHERE id = $1 AND length($2) = 0",
}

// registerSession is the connection of one client of a register, and the record of its operations.
type registerSession struct {
	name     string
	register *roundRegister
	connect  ledger.Connect
	path     clientPath

	conn    *pgx.Conn
	logins  int
	history []op // may be read only after the client has stopped
}

// ensureConnected connects unless the connection is open, and reports whether it is open then.
func (s *registerSession) ensureConnected(ctx context.Context) bool {
	if s.conn == nil || s.conn.IsClosed() {
		conn, err := s.connect(ctx)
		if err != nil {
			return false
		}
		s.conn = conn
		s.logins++
	}
	return true
}

func (s *registerSession) hangUp() { ledger.HangUp(s.conn) }

func (s *registerSession) newOp(kind opKind) op {
	return op{client: s.name, session: s.logins, path: s.path, kind: kind}
}

// record adds a finished operation to the history, and tells the register about it.
func (s *registerSession) record(o op) {
	if o.kind == opAppend && o.outcome == ledger.Acked {
		s.register.appended.Notify()
		if o.path == pathDirect {
			s.register.directAppends.Add(1)
		}
	}
	if o.route == "standby" && o.path == pathMember {
		s.register.standbyReads.Add(1)
	}
	s.history = append(s.history, o)
}

// registerClient appends to a register and reads it. It uses a very long timeout, because a canceled commit
// would become visible to other sessions before a standby has received it.
type registerClient struct {
	registerSession
	random *rand.Rand // draws the operations; nil for a client that only appends
	// inTransactions makes the client behave like a framework: it sends simple queries with the values in the text, and runs
	// each operation in a transaction that reads first.
	inTransactions bool
}

// run sends operations until ctx is canceled. It lets a running statement finish.
func (c *registerClient) run(ctx context.Context) {
	tick := time.NewTicker(4 * pace)
	defer tick.Stop()
	defer c.hangUp()
	for number := 0; ; number++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if !c.ensureConnected(ctx) {
			continue
		}
		o := c.newOp(opAppend)
		if c.random != nil {
			o.kind = opKind(1 + c.random.IntN(3))
		}
		if o.kind == opAppend {
			o.word = fmt.Sprintf("%s.%d ", c.name, number)
		}
		if c.inTransactions {
			c.transact(o, number)
		} else {
			c.ask(o)
		}
	}
}

func (c *registerClient) ask(o op) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	o.sent = time.Now()
	o.err = c.conn.QueryRow(ctx, statements[o.kind], c.register.name, o.word).Scan(&o.list)
	o.done, o.outcome = time.Now(), ledger.OutcomeOf(o.err)
	if o.err != nil && o.path == pathDirect {
		o.outcome = ledger.Unknown // A server that stops can send an error after a commit.
		c.hangUp()                 // It may be a standby now.
	}
	c.record(o)
}

// transact records a read and then o, which run in one transaction. number is the constant that varies. COMMIT shares the
// query string of o, so that a client that is cut off holds no lock on the register.
func (c *registerClient) transact(o op, number int) {
	conn := c.conn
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
		c.record(o)
		return err == nil
	}
	if run(c.newOp(opReadAnyone), fmt.Sprintf("SELECT list FROM registers WHERE id = '%s' AND id <> '%d'", c.register.name, number)) {
		run(o, strings.NewReplacer("$1", "'"+c.register.name+"'", "$2", "'"+o.word+"'").Replace(statements[o.kind])+"; COMMIT")
	}
	if conn.PgConn().TxStatus() != 'I' && conn.PgConn().Exec(ctx, "ROLLBACK").Close() != nil {
		ledger.HangUp(conn)
	}
}
