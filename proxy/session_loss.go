package proxy

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// sendingTime is how long after its last rows a server process counts as still sending. PostgreSQL omits the warning of a
// crash while a process is sending, so its lack then proves nothing.
const sendingTime = 250 * time.Millisecond

// lostConn records the loss of a server connection.
type lostConn struct {
	backend string
	at      time.Time
}

// serverLost detaches and closes a server connection that has failed or lost its lease, and informs the
// session core. s.mu must be held.
func (s *clientSession) serverLost(slot core.Slot, sv *attachedConn) {
	if !sv.closed { // Otherwise examineLoss does that, when it knows whether the statement may run again.
		s.dropServer(slot, sv, s.lossOf(sv))
	}
}

// lossOf returns the kind of loss for a connection whose server may have stopped. The processes of such a server exit one
// after another, so a repeated read can get a pooled connection that the same failure is about to end. s.mu must be held.
func (s *clientSession) lossOf(sv *attachedConn) core.Loss {
	if last := s.mu.lastLoss; last != nil && last.backend == sv.serverConn.Backend && sv.serverConn.Created.Before(last.at) {
		return core.LossExpected
	}
	return core.LossPlain
}

func (s *clientSession) dropServer(slot core.Slot, sv *attachedConn, loss core.Loss) {
	s.mu.servers[slot], s.mu.lastLoss = nil, &lostConn{sv.serverConn.Backend, time.Now()}
	sv.serverConn.MarkBroken()
	s.mu.core.ServerLost(slot, loss)
	s.closeServer(sv)
}

// readFailed handles the end of a server's data. If the client's statement may have killed the server process, the core
// learns of the loss only after examineLoss, and the client's input waits until then. s.mu must be held.
func (s *clientSession) readFailed(sv *attachedConn, err error) {
	warning := s.mu.core.Warning(sv.slot)
	if warning == core.WarnedOfCrash {
		s.cluster.NoteCrashWarning(sv.serverConn.Backend)
	}
	runs := s.mu.core.Busy() == sv.slot && !s.mu.core.AwaitsServer()
	sendsRows := s.mu.core.ResultBegun() && s.env.time()-sv.quietSince < int64(sendingTime)
	closedHere := errors.Is(err, netpoll.ErrClosed) || !sv.sock.leaseValid()
	if !runs || warning != core.NotWarned || sendsRows || closedHere {
		s.serverLost(sv.slot, sv)
		return
	}
	sv.closed, sv.state, sv.queue = true, writeFailed, nil
	sv.serverConn.MarkBrokenAndDelay(upstream.ListenTime)
	ctx := s.context()
	s.spawn(func() { s.examineLoss(ctx, sv) })
}

// examineLoss finds out whether the process behind sv has crashed, and then drops the connection. It blocks.
func (s *clientSession) examineLoss(ctx context.Context, sv *attachedConn) {
	conn := sv.serverConn
	crashed, running := s.cluster.ExamineLoss(ctx, conn.Backend, conn.Started, conn.Created)
	if crashed {
		s.upstream.log.Warn("a server process crashed or was killed while it ran a client's statement", "backend", conn.Backend,
			"pid", conn.PID, "session", s.id, "user", s.client.User, "database", s.client.Database)
	}
	s.update(func() {
		switch {
		case s.mu.servers[sv.slot] != sv:
		case crashed:
			s.dropServer(sv.slot, sv, core.LossCrash)
		case running:
			s.dropServer(sv.slot, sv, core.LossPlain)
		default:
			s.dropServer(sv.slot, sv, s.lossOf(sv))
		}
	})
}
