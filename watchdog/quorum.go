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

// errRound is returned when no majority confirmed the leadership in time.
var errNoQuorum = errors.New("no majority confirms that this member leads")

// maxAsked bounds the questions to one member that have no answer yet. One that is
// gone answers none.
const maxPendingNonces = 4

// quorumRounds are the rounds of S1 in which a majority confirms the leader. A round
// answers all requests that came before it began. Later ones wait for the next round.
type quorumRounds struct {
	wake chan struct{} // capacity 1

	mu struct {
		sync.Mutex
		waiting []chan<- quorumResult
	}
	pendingNonces sync.Map // server id -> *atomic.Int32
}

// quorumResult is the result of one round.
type quorumResult struct {
	sent time.Time // of its nonce
	err  error
}

// nonceRequest asks a voter whether it knows of a newer leader.
type nonceRequest struct {
	To    string `json:"to"` // id of the server that is asked
	Term  uint64 `json:"term"`
	Nonce string `json:"nonce"`
}

// nonceAnswer is the echo.
type nonceResponse struct {
	Nonce string `json:"nonce"`
}

// confirmQuorum waits for a round that begins after this call.
func (l *leadership) confirmQuorum(ctx context.Context) (quorumResult, error) {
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

// askQuorum makes one round: a fresh nonce goes to every voter, and a majority, this
// server counted directly, must echo it. It does not wait for the others.
func (l *leadership) runQuorumRound(ctx context.Context) quorumResult {
	r := quorumResult{sent: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, l.w.cfg.Lease/2)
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
	l.wg.Go(func() { // the slow ones
		asked.Wait()
		cancel()
	})
	for need := voters/2 + 1; votes < need; open-- {
		if votes+open < need {
			r.err = fmt.Errorf("%w: %w", errNoQuorum, errors.Join(refusals...))
			return r
		}
		// Comes when ctx ends at the latest.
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

// askVoter asks one voter, which must return this round's nonce.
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

// echoNonce answers a leader's nonce: only while no term higher than the leader's is
// known here, read after the question arrived. A voter raises its term, on disk too,
// before it votes; so the echo says that it had not voted for a newer leader.
func (w *Watchdog) echoNonce(q nonceRequest) (nonceResponse, error) {
	n := w.node.Load()
	if q.To != n.id {
		return nonceResponse{}, fmt.Errorf("the nonce is for %s, this is %s", q.To, n.id)
	}
	if !n.voter() {
		return nonceResponse{}, fmt.Errorf("%s has no vote", n.id)
	}
	if term := n.raft.CurrentTerm(); term > q.Term {
		return nonceResponse{}, fmt.Errorf("term is %d, the nonce has %d: %w", term, q.Term, ErrNotLeader)
	}
	return nonceResponse{Nonce: q.Nonce}, nil
}
