package pool

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

const (
	// resetTimeout limits the time for resetting a released connection.
	resetTimeout = 5 * time.Second
	// maxResetMessage limits the size of a server message during a reset, in bytes.
	maxResetMessage = 1 << 20
)

var errParamsChanged = errors.New("a server parameter did not return to its login value when the connection was reset")

// Release returns a connection to the pool. The server must be ready for a query. leftClean is true if
// lc.State describes all the state that the session has left in the connection. If it is false, or if a
// transaction is still open, the connection is reset in the background before it is reused.
func (p *Pool) Release(lc *LeasedConn, leftClean bool) {
	cancelsDone, ok := lc.end()
	if !ok {
		return
	}
	bp, c := lc.pool, lc.BackendConn
	if leftClean && len(c.changedParams) > 0 {
		p.learnDefaults(bp, c, c.State.HasDefault)
	}
	dirty := !leftClean || lc.Tx != pgwire.TxIdle || len(c.changedParams) > 0 && c.State == nil
	left := c.State.NeedsReset()
	if !dirty && cancelsDone == nil && p.store(bp, c, left) {
		return
	}
	dirty = dirty || left
	p.mu.Lock()
	c.endCheckout()
	if c.gen != bp.gen || p.mu.shutdown || c.Key == "" {
		p.mu.Unlock()
		p.discard(bp, c)
		return
	}
	c.status = connCleaning
	// Register the goroutine while holding the lock, so that shutdown is sure to wait for it.
	p.background.Add(1)
	p.mu.Unlock()
	go p.clean(bp, c, lc.Tx, dirty, cancelsDone)
}

// clean prepares c for reuse and returns it to the pool, or closes it on failure. cancelsDone is closed when
// all CancelRequests for c have finished. It is nil if there were none.
func (p *Pool) clean(bp *backendPool, c *BackendConn, tx byte, dirty bool, cancelsDone <-chan struct{}) {
	defer p.background.Done()
	if cancelsDone != nil {
		// Wait for the CancelRequests, so that they cannot cancel a query of the next session. The server
		// signals its process before it closes the connection of a CancelRequest, so the query sent below
		// consumes the signal.
		<-cancelsDone
	}
	var err error
	if dirty {
		err = reset(c, tx)
	} else {
		err = absorbCancel(c)
	}
	if err != nil {
		p.deps.Log.Debug("server connection not reused", "backend", c.Backend, "error", err)
		c.closedFor.Store(uint32(LoginLeftover))
		p.discard(bp, c)
		return
	}
	p.store(bp, c, false)
}

// store returns c to the pool, or closes it if it must not be reused. If needsReset is true, the next session
// has to reset c, so c is accepted only if the first waiter can use it. If that waiter cannot, store does
// nothing and returns false.
func (p *Pool) store(bp *backendPool, c *BackendConn, needsReset bool) bool {
	// SetDeadline fails only on a closed connection, which is detected later, when the socket is checked.
	_ = c.SetDeadline(time.Time{})
	now := time.Now()
	p.mu.Lock()
	if needsReset && !c.userPool.firstWaiterAccepts(c) {
		p.mu.Unlock()
		return false
	}
	c.endCheckout()
	if c.gen != bp.gen || p.mu.shutdown || c.Key == "" || c.exceedsLifetime(now, p.mu.cfg.Lifetime) {
		p.mu.Unlock()
		p.discard(bp, c)
		return true
	}
	c.idleSince = now
	if c.Uses > 0 {
		c.userPool.lastUsed = now
	}
	out := bp.grantOrKeep(c)
	p.mu.Unlock()
	terminate(out)
	return true
}

// expire removes the idle connections that have exceeded pool.idle or pool.lifetime and returns them for
// closing. A recently used database and user keep pool.min connections regardless of pool.idle. expire also
// deletes the user pools that are empty and unused.
func (p *Pool) expire() (out []*BackendConn) {
	cfg, now := &p.mu.cfg, time.Now()
	limit := now.Add(-cfg.Idle)
	for _, bp := range p.mu.byName {
		for _, up := range bp.users {
			for len(up.idle) > up.minIdle(now) && up.idle[0].idleSince.Before(limit) {
				bp.evict(up.idle[0], &out)
			}
			for _, c := range slices.Clone(up.idle) {
				if c.exceedsLifetime(now, cfg.Lifetime) {
					bp.evict(c, &out)
				}
			}
			if r := up.refusal; r != nil && !r.closing && now.Sub(r.at) > refusalAge {
				up.refusal = nil
			}
			if up.reserved == 0 && up.waiting.Len() == 0 && up.lastUsed.Before(limit) {
				bp.dropUserPool(up)
			}
		}
	}
	return out
}

// minIdle returns the number of idle connections to keep open: pool.min if the user pool was used recently,
// and otherwise 0.
func (up *userPool) minIdle(now time.Time) int {
	cfg := &up.pool.parent.mu.cfg
	if now.Sub(up.lastUsed) < cfg.Idle {
		return up.min
	}
	return 0
}

// exceedsLifetime reports whether c is too old to be reused. The limit is lifetime, shortened by a random
// fraction that is fixed for each connection. A lifetime of 0 means no limit.
func (c *BackendConn) exceedsLifetime(now time.Time, lifetime time.Duration) bool {
	return lifetime > 0 && now.Sub(c.Created) > lifetime-time.Duration(c.jitter*float64(lifetime))
}

// reset restores a connection to its state after login. The server must be ready for a query. The caller of
// Release is responsible for any state that DISCARD ALL does not remove.
func reset(c *BackendConn, tx byte) error {
	c.State = c.State.Discard()
	var out []byte
	answers := 1
	if tx != pgwire.TxIdle {
		// ROLLBACK outside a transaction would write a warning to the server log.
		out = pgwire.AppendQuery(out, "ROLLBACK")
		answers++
	}
	failed, err := roundTrip(c, pgwire.AppendQuery(out, "DISCARD ALL"), answers, nil)
	switch {
	case err != nil:
		return fmt.Errorf("reset: %w", err)
	case failed != "":
		return fmt.Errorf("reset: server reported an error: %s", failed)
	case len(c.changedParams) > 0:
		return errParamsChanged
	}
	return nil
}

// absorbCancel sends an empty query so that the server process consumes a pending cancel signal. An error
// response to that query is ignored.
func absorbCancel(c *BackendConn) error {
	if _, err := roundTrip(c, pgwire.AppendQuery(nil, ""), 1, nil); err != nil {
		return fmt.Errorf("absorb a cancel request: %w", err)
	}
	return nil
}

// roundTrip sends queries and reads the responses. answers is the number of ReadyForQuery messages to wait
// for. failed is the message of the last error that the server reported. If see is not nil, it is called with each message.
func roundTrip(c *BackendConn, queries []byte, answers int, see func(typ byte, body []byte)) (failed string, err error) {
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
		if see != nil {
			see(typ, body)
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
