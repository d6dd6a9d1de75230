package cancel

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Outcomes of a CancelRequest, used as label values of pgproxy_cancels_total.
const (
	cancelForwarded = "forwarded" // sent to the server
	cancelWaited    = "waited"    // the statement was still waiting for a server, and pgproxy canceled it
	cancelIdle      = "idle"      // the session had no running statement
	cancelCommit    = "commit"    // withheld because a commit may be waiting for a synchronous standby
	cancelFailed    = "failed"    // could not be sent to the server
	cancelElsewhere = "elsewhere" // the session was on another member
	cancelUnknown   = "unknown"   // no member knows the key
	cancelRefused   = "refused"   // unknown key from a network that has sent too many unknown keys
)

// Sender sends CancelRequests to the servers of one cluster. It is safe for concurrent use.
type Sender struct {
	// Outcomes is the metric pgproxy_cancels_total. The caller of NewSender registers it.
	Outcomes *prometheus.CounterVec

	connector   *backend.Connector
	syncRep     *syncRepChecker
	slots       chan struct{}
	withheldLog logthrottle.Throttle
	log         *slog.Logger
}

// NewSender returns a Sender that connects to the servers through to.
func NewSender(state func() *cluster.State, to *backend.Connector, log *slog.Logger) *Sender {
	s := &Sender{
		connector: to, syncRep: newSyncRepChecker(state, to), slots: make(chan struct{}, maxCancels), log: log,
		Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pgproxy_cancels_total",
			Help: "Cancel requests, by outcome.",
		}, []string{"outcome"}),
	}
	for _, outcome := range []string{cancelForwarded, cancelWaited, cancelIdle, cancelCommit, cancelFailed, cancelElsewhere, cancelUnknown, cancelRefused} {
		s.Outcomes.WithLabelValues(outcome) // export the series with the value 0 from the start
	}
	return s
}

// Close closes the connection on which the Sender checks for waiting commits.
func (s *Sender) Close() { s.syncRep.close() }

// CloseIdle closes the connection on which the Sender checks for waiting commits. The next check opens a new one.
func (s *Sender) CloseIdle() { s.syncRep.closeIdle() }

func (s *Sender) count(outcome string) { s.Outcomes.WithLabelValues(outcome).Inc() }

// CancelStatement cancels the statement of target, whether it is waiting in pgproxy or running on a server.
func (s *Sender) CancelStatement(ctx context.Context, target Target) error {
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	if target.CancelWaiting(ctx) {
		s.count(cancelWaited)
		return nil
	}
	return s.Cancel(ctx, target)
}

// Cancel cancels the statement that a server is running for target, if there is one.
func (s *Sender) Cancel(ctx context.Context, target Target) error {
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		s.count(cancelFailed)
		return fmt.Errorf("wait for other cancel requests to finish: %w", ctx.Err())
	}
	serverConn, mayCommit := target.BeginCancel()
	if serverConn == nil {
		s.count(cancelIdle)
		return nil
	}
	return s.Send(ctx, serverConn, mayCommit)
}

// Send sends a CancelRequest for serverConn and calls EndCancel. The caller must have called BeginCancel.
//
// If mayCommit is true, Send first checks whether the server process is waiting for a synchronous standby to
// confirm a commit, and withholds the request if so. A commit can still start waiting after this check. The
// server then cancels the wait with a warning, and the session does not report the commit as successful.
func (s *Sender) Send(ctx context.Context, serverConn *pool.LeasedConn, mayCommit bool) error {
	lost := false
	defer func() { serverConn.EndCancel(lost) }()
	if mayCommit {
		if forbidden, why := s.syncRep.forbidsCancel(ctx, serverConn); forbidden {
			s.count(cancelCommit)
			if n := s.withheldLog.Count(""); n > 0 {
				s.log.Info("cancel request not forwarded: the statement may be a commit that is waiting for a synchronous standby",
					"backend", serverConn.Backend, "times", n, "error", why)
			}
			return nil
		}
	}
	var err error
	if lost, err = s.connector.Cancel(ctx, serverConn.Address, serverConn.PID, serverConn.Secret); err != nil {
		s.count(cancelFailed)
		return err
	}
	s.count(cancelForwarded)
	return nil
}
