package proxy

import (
	"context"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/deadpeer"
)

// watchPeers ends the connections to dead clients and servers until ctx is canceled. A connection outside the event loops
// must be added to s.deadPeers.
func (s *Server) watchPeers(ctx context.Context) {
	keepalive := func() time.Duration {
		k := s.cfg.Load().Listen.Keepalive
		return k.Idle + time.Duration(k.Count)*k.Interval
	}
	s.deadPeers.Run(ctx, s.socketsInLoops, keepalive, s.log)
}

func (s *Server) socketsInLoops(yield func(deadpeer.Socket) bool) {
	for _, l := range s.loops {
		for _, conn := range l.Registered() {
			if !yield(conn) {
				return
			}
		}
	}
}

// endForgotten tests the connections to a server whenever its probes had to reconnect, until ctx is canceled.
func (u *Upstream) endForgotten(ctx context.Context) {
	if u.cluster.ObservationsChanged == nil {
		return
	}
	var tests sync.WaitGroup
	defer tests.Wait()
	for handled := make(map[string]time.Time); ; {
		changed := u.cluster.ObservationsChanged()
		for name, o := range u.cluster.Observations() {
			if o.Reconnected.After(handled[name]) {
				handled[name] = o.Reconnected
				tests.Go(func() { u.server.deadPeers.EndForgotten(ctx, o.Peer, u.server.socketsInLoops, u.log) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
