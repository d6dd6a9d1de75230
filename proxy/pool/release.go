package pool

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

const (
	// resetTimeout bounds the cleaning of a server connection after its release.
	resetTimeout = 5 * time.Second
	// maxResetMessage bounds one message of the server meanwhile, in bytes.
	maxResetMessage = 1 << 20
)

// Release ends a loan whose server waits for a query. leftClean: the session
// changed nothing that outlives it but what State tells; otherwise the connection is
// cleaned in the background before anybody else gets it.
func (p *Pool) Release(lc *LeasedConn, leftClean bool) {
	cancelsDone, ok := lc.end()
	if !ok {
		return
	}
	bp, c := lc.pool, lc.BackendConn
	if leftClean && len(c.changed) > 0 {
		p.learnDefaults(bp, c)
	}
	dirty := !leftClean || lc.Tx != pgwire.TxIdle || len(c.changed) > 0 && c.State == nil
	left := c.State.NeedsReset()
	if !dirty && cancelsDone == nil && p.store(bp, c, left) {
		return
	}
	dirty = dirty || left
	p.mu.Lock()
	c.endLoan()
	if c.gen != bp.gen || p.mu.shutdown || c.Key == "" {
		p.mu.Unlock()
		p.discard(bp, c)
		return
	}
	c.use = connCleaning
	p.background.Add(1) // under the lock, so that shutdown waits for it
	p.mu.Unlock()
	go p.clean(bp, c, lc.Tx, dirty, cancelsDone)
}

// clean makes a connection fit for somebody else and puts it among the idle ones, or closes
// it. cancelsDone is closed when no cancel request is under way, and nil if there was none.
func (p *Pool) clean(bp *backendPool, c *BackendConn, tx byte, dirty bool, cancelsDone <-chan struct{}) {
	defer p.background.Done()
	if cancelsDone != nil {
		// A cancel that arrives late must not hit the next holder. The server has sent
		// the signal before it closes the cancel's connection, and the query that follows
		// takes it.
		<-cancelsDone
	}
	var err error
	if dirty {
		err = reset(c, tx)
	} else {
		err = absorb(c)
	}
	if err != nil {
		p.deps.Log.Debug("server connection not reused", "backend", c.Backend, "error", err)
		c.closedFor.Store(uint32(LoginLeftover))
		p.discard(bp, c)
		return
	}
	p.store(bp, c, false)
}

// store puts a clean connection among the idle ones, or closes it when there are enough. With
// passing it is to be reset by whoever uses it next. Then store returns false if nobody waits for it.
func (p *Pool) store(bp *backendPool, c *BackendConn, passing bool) bool {
	_ = c.SetDeadline(time.Time{}) // fails only on a closed one, which quiet finds
	now := time.Now()
	p.mu.Lock()
	if passing && !c.userPool.awaits(c) {
		p.mu.Unlock()
		return false
	}
	c.endLoan()
	if c.gen != bp.gen || p.mu.shutdown || c.Key == "" || c.aged(now, p.mu.cfg.Lifetime) {
		p.mu.Unlock()
		p.discard(bp, c)
		return true
	}
	c.idleSince = now
	if c.Uses > 0 {
		c.userPool.used = now
	}
	out := bp.grantOrKeep(c)
	p.mu.Unlock()
	terminate(out)
	return true
}

// expire takes out what has been idle for too long, but pool.min of what is in use, and
// what is too old, and forgets user pools that nobody uses.
func (p *Pool) expire() (out []*BackendConn) {
	cfg, now := &p.mu.cfg, time.Now()
	limit := now.Add(-cfg.Idle)
	for _, bp := range p.mu.byName {
		for key, up := range bp.users {
			for len(up.idle) > up.ready(now) && up.idle[0].idleSince.Before(limit) {
				bp.evict(up.idle[0], &out)
			}
			for _, c := range slices.Clone(up.idle) {
				if c.aged(now, cfg.Lifetime) {
					bp.evict(c, &out)
				}
			}
			if r := up.refusal; r != nil && !r.closing && now.Sub(r.at) > refusalAge {
				up.refusal = nil
			}
			if up.open == 0 && up.waiting.Len() == 0 && up.used.Before(limit) {
				delete(bp.users, key)
			}
		}
	}
	return out
}

// ready is how many idle connections are kept ready for whoever comes.
func (up *userPool) ready(now time.Time) int {
	cfg := &up.pool.parent.mu.cfg
	if now.Sub(up.used) < cfg.Idle {
		return cfg.Min
	}
	return 0
}

// aged reports that a connection has lived for as long as it may.
func (c *BackendConn) aged(now time.Time, lifetime time.Duration) bool {
	return lifetime > 0 && now.Sub(c.Created) > lifetime-time.Duration(c.jitter*float64(lifetime))
}

// reset brings a connection whose server waits for a query back to the state after its
// login. What DISCARD ALL does not undo is the business of whoever released it.
func reset(c *BackendConn, tx byte) error {
	c.State = c.State.Discard()
	var out []byte
	answers := 1
	if tx != pgwire.TxIdle {
		// Not always: outside a transaction it would write a warning to the server's log.
		out = pgwire.AppendQuery(out, "ROLLBACK")
		answers++
	}
	failed, err := roundTrip(c, pgwire.AppendQuery(out, "DISCARD ALL"), answers)
	switch {
	case err != nil:
		return fmt.Errorf("reset: %w", err)
	case failed != "":
		return fmt.Errorf("reset: server says %s", failed)
	case len(c.changed) > 0:
		return errors.New("reset: a reported setting differs from the one at login")
	}
	return nil
}

// absorb has the server take a signal that it has been sent: by an empty query, which
// may fail for it.
func absorb(c *BackendConn) error {
	if _, err := roundTrip(c, pgwire.AppendQuery(nil, ""), 1); err != nil {
		return fmt.Errorf("absorb a cancel request: %w", err)
	}
	return nil
}

// roundTrip sends queries and reads their answers. failed is the last error that the
// server has reported.
func roundTrip(c *BackendConn, queries []byte, answers int) (failed string, err error) {
	if err := c.SetDeadline(time.Now().Add(resetTimeout)); err != nil {
		return "", err
	}
	if _, err := c.Write(queries); err != nil {
		return "", err
	}
	var buf []byte
	for answers > 0 {
		typ, body, err := pgwire.ReadMessage(c, &buf, maxResetMessage)
		if err != nil {
			return "", err
		}
		switch typ {
		case pgwire.ErrorResponse:
			failed = string(pgwire.ErrorField(body, 'M'))
		case pgwire.ParameterStatus:
			if name, value, ok := pgwire.ReadParameterStatus(body); ok {
				c.NoteParameter(string(name), string(value))
			}
		case pgwire.ReadyForQuery:
			if answers--; answers == 0 && (len(body) != 1 || body[0] != pgwire.TxIdle) {
				return "", errors.New("server is still in a transaction")
			}
		}
	}
	return failed, nil
}
