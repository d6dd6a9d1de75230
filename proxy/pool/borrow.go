package pool

import (
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// The errors of Pool.Ask for a database without a suitable idle connection.
var (
	ErrAllInUse     = errors.New("all connections to the database are in use")
	errNoConnection = errors.New("no connection to the database can be borrowed")
)

// checkStatement is the name under which Pool.Ask prepares its query.
const checkStatement = "pgproxy_schema_check"

// Ask runs a query on an idle connection to a database, and returns its only row. It neither waits nor logs in. It returns
// ErrAllInUse if a connection is likely to become idle soon.
//
// The query runs with the role and the settings that a client has left, and must change nothing. It must be the same in all calls,
// because it stays prepared in transaction mode. Ask does not count as a use of the connection, for pool.idle or AcquireExact.
func (p *Pool) Ask(b cluster.Backend, database, sql string) (row []string, err error) {
	c, err := p.borrow(b, database)
	if err != nil {
		return nil, err
	}
	defer p.endBorrowing(c)
	bp := c.userPool.pool
	row, failed, err := runBorrowed(c, sql, c.userPool.key.Mode)
	if err != nil {
		p.discard(bp, c)
		return nil, err
	}
	_ = c.SetDeadline(time.Time{}) // as in store
	p.locked(func() []*BackendConn {
		c.askFailed = failed != ""
		if c.gen != bp.gen || p.mu.shutdown {
			bp.forget(c)
			return append(bp.dispatch(), c)
		}
		return bp.grantOrKeep(c)
	})
	if failed != "" {
		return nil, fmt.Errorf("server reported an error: %s", failed)
	}
	return row, nil
}

// borrow takes the most recently used idle connection to a database out of its pool. The caller must call endBorrowing.
func (p *Pool) borrow(b cluster.Backend, database string) (c *BackendConn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	err = errNoConnection
	bp := p.available(&b)
	if bp == nil {
		return nil, err
	}
	for key, up := range bp.users {
		switch {
		case key.Database != database || key.Replication:
		case len(up.idle) > 0:
			last := up.idle[len(up.idle)-1]
			if usable := !last.askFailed && p.mu.borrowed[last.ID] == nil && bp.pendingCheck(last) == nil; usable && (c == nil || last.idleSince.After(c.idleSince)) {
				c = last
			}
		case up.mode == Transaction && up.reserved > up.pinned:
			err = ErrAllInUse
		}
	}
	if c == nil {
		return nil, err
	}
	c.userPool.remove(len(c.userPool.idle) - 1)
	c.status = connCleaning
	p.background.Add(1)
	if p.mu.borrowed == nil {
		p.mu.borrowed = map[uint64]chan struct{}{}
	}
	p.mu.borrowed[c.ID] = make(chan struct{})
	return c, nil
}

// endBorrowing wakes the callers of AcquireExact that wait for c.
func (p *Pool) endBorrowing(c *BackendConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.mu.borrowed[c.ID])
	delete(p.mu.borrowed, c.ID)
	p.background.Done()
}

// runBorrowed runs the query of Ask. failed is the server's error message. After err, c must not be used again.
func runBorrowed(c *BackendConn, sql string, mode Mode) (row []string, failed string, err error) {
	if !c.quiet() {
		return nil, "", errors.New("the server has closed the connection or sent a message")
	}
	// A session in session mode must not find the statement in pg_prepared_statements.
	keep := mode == Transaction && c.State != nil
	var out []byte
	if !keep || !c.State.HasCheck() {
		out = pgwire.AppendParse(pgwire.AppendClose(out, 'S', checkStatement), checkStatement, sql, nil)
	}
	// Use the unnamed portal, without parameters, format codes and a limit on the rows.
	out = pgwire.AppendMessage(out, pgwire.Bind, []byte("\x00"+checkStatement+"\x00\x00\x00\x00\x00\x00\x00"))
	out = pgwire.AppendSync(pgwire.AppendMessage(out, pgwire.Execute, make([]byte, 5)))
	answers := 1
	if keep {
		c.State.NoteCheck()
	} else {
		out, answers = pgwire.AppendSync(pgwire.AppendClose(out, 'S', checkStatement)), 2
	}
	reloaded := false
	failed, err = roundTrip(c, out, answers, func(typ byte, body []byte) {
		reloaded = reloaded || typ == pgwire.ParameterStatus
		if typ == pgwire.DataRow {
			columns, _ := pgwire.ReadDataRow(body)
			for _, column := range columns {
				row = append(row, string(column))
			}
		}
	})
	if err == nil && reloaded {
		err = errors.New("a server parameter has changed") // the next client would not be told
	}
	return row, failed, err
}
