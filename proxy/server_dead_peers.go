package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/deadpeer"
)

// watchPeers ends the connections to dead clients and servers until ctx is canceled. A connection outside the event loops
// must be added to s.deadPeers.
func (s *Server) watchPeers(ctx context.Context) {
	inLoops := func(yield func(deadpeer.Socket) bool) {
		for _, l := range s.loops {
			for _, conn := range l.Registered() {
				if !yield(conn) {
					return
				}
			}
		}
	}
	keepalive := func() time.Duration {
		k := s.cfg.Load().Listen.Keepalive
		return k.Idle + time.Duration(k.Count)*k.Interval
	}
	s.deadPeers.Run(ctx, inLoops, keepalive, s.log)
}
