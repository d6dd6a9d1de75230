package proxy

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// parkAfter is how long a transaction may be idle on a standby before it gives up its locks there.
const parkAfter = 500 * time.Millisecond

// watchStandbyTx starts the timer that parks an idle transaction on a standby. The timer is not reset for each
// statement, but checks the session's activity when it fires. s.mu must be held.
func (s *clientSession) watchStandbyTx() {
	if s.mu.parkTimerRunning || !s.mu.core.HasTxOnStandby() {
		return
	}
	s.mu.parkTimerRunning = true
	time.AfterFunc(parkAfter, s.parkIdleTx)
}

func (s *clientSession) parkIdleTx() {
	s.locked(func() {
		sv, a := s.mu.servers[core.Standby], s.activity()
		if !s.over() && sv != nil && a.state == stateInTransaction {
			if left := parkAfter - time.Duration(monotonic.Now()-a.since); left > 0 {
				time.AfterFunc(left, s.parkIdleTx)
				return
			}
			s.parkTx(sv)
			s.flush()
		}
		s.mu.parkTimerRunning = false
	})
}

// parkTx parks the transaction on the standby connection sv if that is possible. s.mu must be held.
func (s *clientSession) parkTx(sv *attachedConn) {
	level := cmp.Or(s.env.DefaultIsolation(), s.cluster.Observations()[sv.serverConn.Backend].Isolation)
	s.mu.core.ParkTransaction(strings.HasPrefix(level, "read "))
}

// leaveBlockedStandby is called after a probe has found that a standby's WAL replay waits for a lock. Transactions
// there give up their locks, and the reads that wait behind the replay run again on the primary.
func (u *Upstream) leaveBlockedStandby(name string, o cluster.Observation) {
	for _, s := range u.all() {
		s.locked(func() {
			sv := s.mu.servers[core.Standby]
			if s.over() || sv == nil || sv.serverConn.Backend != name {
				return
			}
			if slices.Contains(o.LockWaiters, sv.serverConn.PID) && s.mu.core.CanRetryRead() {
				s.dropServer(core.Standby, sv, core.LossOwn)
			} else {
				s.parkTx(sv)
			}
			s.noteProgress()
			s.flush()
		})
	}
}
