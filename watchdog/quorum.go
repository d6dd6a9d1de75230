package watchdog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// errNoQuorum is returned if a majority did not confirm the leadership in time.
var errNoQuorum = errors.New("a majority did not confirm this member's leadership")

// maxPendingNonces limits the outstanding nonce requests to one member, so that requests to an unreachable
// member do not pile up.
const maxPendingNonces = 4

// quorumRounds batches requests into quorum rounds, in which a majority confirms the leader (S1). A round
// serves all requests that arrived before it started. Later requests wait for the next round.
type quorumRounds struct {
	wake chan struct{} // wakes runQuorumRounds; capacity 1

	mu struct {
		sync.Mutex
		waiting []chan<- quorumResult
	}
	pendingNonces sync.Map // Raft server ID -> *atomic.Int32 with its outstanding requests
}

// quorumResult is the result of one quorum round.
type quorumResult struct {
	sent time.Time // when the round's nonce was sent
	err  error
}

// nonceRequest asks a voter to confirm that it knows of no term newer than Term.
type nonceRequest struct {
	To    string `json:"to"` // Raft server ID of the recipient
	Term  uint64 `json:"term"`
	Nonce string `json:"nonce"`
}

// nonceResponse echoes the nonce of a nonceRequest.
type nonceResponse struct {
	Nonce string `json:"nonce"`
}

// confirmQuorum waits until a majority has confirmed that this member is still the leader. Only a round of
// confirmations that starts after this call counts.
func (l *leadership) confirmQuorum(ctx context.Context) (quorumResult, error) {
	if err := l.w.checkServing(); err != nil {
		return quorumResult{}, err
	}
	done := make(chan quorumResult, 1)
	l.quorum.mu.Lock()
	l.quorum.mu.waiting = append(l.quorum.mu.waiting, done)
	l.quorum.mu.Unlock()
	wake(l.quorum.wake)
	select {
	case r := <-done:
		return r, r.err
	case <-l.done:
		return quorumResult{}, ErrNotLeader
	case <-ctx.Done():
		return quorumResult{}, fmt.Errorf("confirm the leadership: %w", ctx.Err())
	}
}

func (l *leadership) runQuorumRounds(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.quorum.wake:
		}
		l.quorum.mu.Lock()
		waiting := l.quorum.mu.waiting
		l.quorum.mu.waiting = nil
		l.quorum.mu.Unlock()
		r := l.runQuorumRound(ctx)
		if r.err == nil {
			l.w.metrics.rounds.WithLabelValues(roundConfirmed).Inc()
		} else {
			l.w.metrics.rounds.WithLabelValues(roundRefused).Inc()
		}
		for _, done := range waiting {
			done <- r
		}
	}
}

// runQuorumRound sends a fresh nonce to all other voters. It succeeds as soon as a majority, counting this
// leader, has confirmed it, and does not wait for the remaining voters.
func (l *leadership) runQuorumRound(ctx context.Context) quorumResult {
	r := quorumResult{sent: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, l.w.timers.Call())
	nonce := newNonce()
	voters, votes, open := 0, 0, 0
	var refusals []error
	servers := l.n.servers()
	echoes := make(chan error, len(servers))
	var asked sync.WaitGroup
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if string(s.ID) == l.n.id {
			votes++
			continue
		}
		open++
		asked.Go(func() { echoes <- l.sendNonce(ctx, s, nonce) })
	}
	// Cancel ctx only after all voters have responded or timed out. The round itself may return earlier.
	l.wg.Go(func() {
		asked.Wait()
		cancel()
	})
	for need := voters/2 + 1; votes < need; open-- {
		if votes+open < need {
			r.err = fmt.Errorf("%w: %w", errNoQuorum, errors.Join(refusals...))
			return r
		}
		// This receive needs no timeout, because every nonce request returns when ctx ends, at the latest.
		if err := <-echoes; err == nil {
			votes++
		} else {
			refusals = append(refusals, err)
		}
	}
	if !l.n.leads(l.term) {
		r.err = ErrNotLeader
	}
	return r
}

// sendNonce sends the nonce to one voter and returns an error unless the voter echoes it.
func (l *leadership) sendNonce(ctx context.Context, s raft.Server, nonce string) error {
	v, _ := l.quorum.pendingNonces.LoadOrStore(string(s.ID), new(atomic.Int32))
	count := v.(*atomic.Int32)
	defer count.Add(-1)
	if count.Add(1) > maxPendingNonces {
		return errNoQuorum
	}
	var a nonceResponse
	if err := l.w.caller.call(ctx, s.Address, "nonce", nonceRequest{To: string(s.ID), Term: l.term, Nonce: nonce}, &a); err != nil {
		return err
	}
	if a.Nonce != nonce {
		return errNoQuorum
	}
	return nil
}

// echoNonce echoes the leader's nonce, unless this member knows a newer term. It reads its term after the
// request has arrived. A voter durably raises its term before it votes, so the echo proves that it had not
// voted for a newer leader.
func (w *Watchdog) echoNonce(q nonceRequest) (nonceResponse, error) {
	n := w.node.Load()
	if q.To != n.id {
		return nonceResponse{}, fmt.Errorf("the nonce is meant for %s, but this member is %s", q.To, n.id)
	}
	if err := w.checkServing(); err != nil {
		return nonceResponse{}, err
	}
	if !n.voter() {
		return nonceResponse{}, fmt.Errorf("%s has no vote", n.id)
	}
	if term := n.raft.CurrentTerm(); term > q.Term {
		return nonceResponse{}, fmt.Errorf("the current term is %d, but the nonce is for term %d: %w", term, q.Term, ErrNotLeader)
	}
	return nonceResponse{Nonce: q.Nonce}, nil
}
