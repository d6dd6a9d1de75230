package core

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestClosedStatementsAreBounded runs a driver's statement cache against model servers. Neither server may keep many
// statements that the client has closed, even if it gets no more batches, and no open statement may be lost.
func TestClosedStatementsAreBounded(t *testing.T) {
	const cache, rounds = 100, 600
	for _, choose := range []func(i int) string{
		func(i int) string { return []string{"", "h2"}[i/3%2] },
		func(i int) string { return []string{"h2", ""}[min(i/cache, 1)] },
		func(i int) string { return []string{"", "h2"}[min(i/cache, 1)] },
	} {
		s := &simulation{play: newPlay(t), t: t, replayed: new(int), losses: -1, r: rand.New(rand.NewPCG(1, 0)), data: &modelData{history: []int{0}}}
		s.attach(Primary, "h1")
		reference := newModelServer(&modelData{history: []int{0}}, nil)
		var most [numSlots]int
		for i := range rounds {
			s.env.choose = choose(i)
			for range 20 { // let the standby catch up
				s.sample()
			}
			for _, line := range []string{
				fmt.Sprint("C S s", i-cache), fmt.Sprintf("P s%d SELECT n FROM t", i), fmt.Sprint("B - s", i-s.r.IntN(min(i+1, cache))), "E -", "S",
			} {
				b := clientMessage(t, line)
				reference.take(b[0], b[pgwire.HeaderLen:])
				s.sent = append(s.sent, b...)
			}
			s.runToRest()
			for slot, server := range s.servers {
				if server != nil {
					most[slot] = max(most[slot], len(server.statements))
				}
			}
		}
		s.compare(0, nil, reference.out)
		for slot := Primary; slot <= Standby; slot++ {
			stale := 0
			for name := range s.servers[slot].statements {
				if _, open := reference.statements[name]; !open {
					stale++
				}
			}
			if most[slot] < cache/2 || most[slot] > cache+minIdleSweep || stale >= minIdleSweep {
				t.Errorf("the %v had up to %d statements, and still has %d closed ones", slot, most[slot], stale)
			}
		}
	}
}

// runToRest delivers the client's messages and all responses, without faults or a switchover.
func (s *simulation) runToRest() {
	for range 10_000 {
		if s.trace = nil; len(s.sent)+len(s.arrived)+len(s.unread) == 0 && s.core.exchange.holdsNoMessages() {
			return
		}
		s.clientSends()
		s.sample()
		if want := s.core.Requests().Conn; want.Slot != None {
			s.attach(want.Slot, want.Standby)
		}
		for slot := Primary; slot <= Standby; slot++ {
			if sv := s.servers[slot]; sv != nil {
				s.serverReceives(slot, sv)
				s.serverSends(slot, sv)
			}
		}
	}
	s.t.Fatal("the session does not come to rest")
}
