package health

import (
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// recordEvidence uses the outcome of a probe to update the times at which the backend last responded, first
// failed and first became unreachable. The leader uses these times to decide whether the backend has failed.
func (p *prober) recordEvidence(a outcome) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case errors.Is(a.err, errSkipped):
		return
	case a.err == nil || isServerResponse(a.err):
		p.mu.answered, p.mu.failed, p.mu.unreached = a.done, time.Time{}, time.Time{}
		return
	case p.mu.failed.IsZero():
		p.mu.failed = a.started
	}
	if !unreached(a.err) {
		p.mu.unreached = time.Time{}
	} else if p.mu.unreached.IsZero() {
		p.mu.unreached = a.started
	}
}

// evidence returns the timing data that the leader uses to decide whether the backend has failed, with ages
// relative to now. seen is the result of the last successful probe, or nil.
func (p *prober) evidence(now time.Time, seen *serverInfo) cluster.Evidence {
	p.mu.Lock()
	answered, asked, unreached, noLogin := p.mu.answered, p.mu.failed, p.mu.unreached, p.mu.noLogin
	blockage, large := p.mu.blockage.Report(now), p.mu.exchangedLarge
	p.mu.Unlock()
	e := cluster.Evidence{Unacknowledged: since(now, unreached), NoLogin: since(now, noLogin), Blockage: blockage, ExchangedLarge: since(now, large)}
	if c := p.retained.Load(); c != nil && !c.Ended() {
		// While the probe connection is open, measure the server's silence from the query that is pending on
		// it. That query may still get a response, while a failed login cannot.
		q := c.Question()
		asked = q.Asked
		if q.Answered.After(answered) {
			answered = q.Answered
		}
		// To judge whether the host is reachable, use the TCP acknowledgments on the open connection instead
		// of failed attempts to connect. A live host also drops new connections if its server is too slow to
		// accept them.
		e.Unacknowledged = c.Unacknowledged()
	}
	e.Answered, e.Unanswered = since(now, answered), since(now, asked)
	if seen != nil && seen.role == cluster.RoleStandby && seen.lastMessageAge >= 0 {
		e.Heard = since(now, seen.respondedAt.Add(-time.Duration(seen.lastMessageAge*float64(time.Second))))
	}
	return e
}

// since returns the time from t to now, or 0 if t is zero. For any other t it returns at least one
// nanosecond, so that 0 always means "not set".
func since(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(now.Sub(t), 1)
}
