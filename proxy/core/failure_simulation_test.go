package core

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestTxUnderFailures refuses batches and closes connections at any moment of random transactions, so that checkTx sees the
// transitions that the other simulations avoid. An idle client must have been told the status that the core has.
func TestTxUnderFailures(t *testing.T) {
	var seen [txLostEnded + 1]int
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 5))
		s := &simulation{play: newPlay(t), t: t, replayed: new(int), r: r, data: &modelData{history: []int{0}}, batchwise: r.IntN(2) == 0}
		s.env.choose, s.env.untilWrite, s.env.readsAlone = []string{"h2", "h2", ""}[r.IntN(3)], r.IntN(4) > 0, r.IntN(2) == 0
		if r.IntN(2) == 0 {
			s.core.Begin(Start{Statements: NewStatements(), MaxStatements: 4})
		}
		script := transactionScript(r)
		if r.IntN(4) == 0 {
			script = modelBatches(r, modelStatements, "d")
		}
		for _, line := range script {
			s.sent = append(s.sent, clientMessage(t, line)...)
		}
		for idle := 0; idle < 200 && !s.core.Closed(); idle++ {
			if s.step() || r.IntN(15) == 0 && s.fail() {
				idle = 0
			}
			x := &s.core.exchange
			seen[x.tx]++
			n := len(s.client)
			if ready := n > 6 && string(s.client[n-6:n-1]) == "Z\x00\x00\x00\x05"; ready && s.core.allAnswered() && !s.core.Closed() && !x.txMoving() {
				if told, is := s.client[n-1], x.status(); (told == pgwire.TxIdle) != (is == pgwire.TxIdle) {
					t.Fatalf("seed %d: the client was told %c, but the status is %c\n%s\n\n%s", seed, told, is, strings.Join(script, "\n"), strings.Join(s.trace, "\n"))
				}
			}
		}
	}
	for state, n := range seen {
		if n == 0 {
			t.Errorf("the simulation never reaches state %d", state)
		}
	}
}

// fail attempts one random failure, and reports whether anything happened.
func (s *simulation) fail() bool {
	refusal, slot := proxyError("53300", "the pool is full"), Primary+Slot(s.r.IntN(2))
	switch {
	case s.core.RequestedSlot() == slot:
		s.note("refuse %v", slot)
		if !s.core.AnswerHousekeeping() {
			s.core.AttachFailed(slot, refusal)
		}
	case s.core.Queued():
		s.note("fail the queued batch")
		s.core.FailQueued(refusal)
	case s.servers[slot] != nil && len(s.sent) > 0 && s.r.IntN(4) == 0:
		s.note("lose %v", slot)
		s.forget(slot)
		s.core.ServerLost(slot, LossPlain)
	default:
		return false
	}
	s.collect()
	return true
}
