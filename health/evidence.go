package health

import (
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// remember notes what the outcome of a probe says about the host and the server, for
// evidence.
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

// evidence returns what is known beside the last probe, as of now. seen is what the backend
// said last; nil: nothing.
func (p *prober) evidence(now time.Time, seen *serverInfo) *cluster.Evidence {
	p.mu.Lock()
	answered, asked, unreached, noLogin := p.mu.answered, p.mu.failed, p.mu.unreached, p.mu.noLogin
	p.mu.Unlock()
	e := &cluster.Evidence{Unacknowledged: since(now, unreached), NoLogin: since(now, noLogin)}
	if c := p.retained.Load(); c != nil && !c.Ended() {
		q := c.Question() // what waits there may be answered yet; a login that failed may not
		asked = q.Asked
		if q.Answered.After(answered) {
			answered = q.Answered
		}
		// It knows better: a host also drops attempts to connect when its server is too slow to take them.
		e.Unacknowledged = c.Unacknowledged()
	}
	e.Answered, e.Unanswered = since(now, answered), since(now, asked)
	if seen != nil && seen.role == cluster.RoleStandby && seen.lastMessageAge >= 0 {
		e.Heard = since(now, seen.respondedAt.Add(-time.Duration(seen.lastMessageAge*float64(time.Second))))
	}
	return e
}

// since returns how long ago t was, at least a nanosecond; 0 for no time.
func since(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(now.Sub(t), 1)
}
