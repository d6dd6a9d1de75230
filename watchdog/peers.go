package watchdog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog/lease"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

const (
	// identityInterval is how often a voting member compares its cluster identity with that of the others.
	identityInterval = time.Second
	// noElections is Raft's heartbeat timeout while the member may not vote.
	noElections = 100_000 * time.Hour
)

// keyRivals holds peers.rivals in raft.db, separated by spaces.
var keyRivals = []byte("pgproxy/rivals")

// errNotVoting is returned while a starting member asks the others for a newer cluster identity.
var errNotVoting = errors.New("this member is still asking the others whether one of them has taken over")

// peers holds what this member has learned from the cluster identities of the other members (S11).
type peers struct {
	voting     chan struct{} // closed when this member may vote
	votingOnce sync.Once
	awaited    atomic.Pointer[awaited] // nil unless this member waits before it votes
	// rivals lists the members whose cluster has run at the same time as this one. It survives a restart, so
	// that only an operator ends a split.
	rivals atomic.Pointer[[]string]
	// relayed lists the rivals that other members of this cluster have met.
	relayed atomic.Pointer[[]string]
	// successor is the ID of the cluster that this member has left its own for.
	successor atomic.Pointer[string]
	// survivors has the other members whose hosts are on. Only watchSurvivors writes it.
	survivors atomic.Pointer[map[string]takeover.Survivor]
	empty     atomic.Pointer[[]string] // see Watchdog.EmptyMembers
}

// awaited describes the responses that a starting member waits for.
type awaited struct {
	members []string
	site    string // see takeover.Start.SilentSite
}

func (p *peers) beginVoting() {
	p.votingOnce.Do(func() { close(p.voting) })
	p.awaited.Store(nil)
}

func (p *peers) mayVote() bool {
	select {
	case <-p.voting:
		return true
	default:
		return false
	}
}

// loadRivals reads the rivals from the store.
func (p *peers) loadRivals(store raft.StableStore) error {
	stored, err := store.Get(keyRivals)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	rivals := strings.Fields(string(stored))
	p.rivals.Store(&rivals)
	p.relayed.Store(nil)
	return nil
}

// setRivals replaces the rivals. They take effect even if the store fails.
func (p *peers) setRivals(store raft.StableStore, rivals []string) error {
	p.rivals.Store(&rivals)
	return store.Set(keyRivals, []byte(strings.Join(rivals, " ")))
}

// valueOf returns the value that p points to, or the zero value.
func valueOf[T any](p *atomic.Pointer[T]) (value T) {
	if v := p.Load(); v != nil {
		return *v
	}
	return value
}

// Split describes the split of the cluster that keeps this member from serving, or returns "" if there is none.
func (w *Watchdog) Split() string {
	rivals := slices.Concat(valueOf(&w.peers.rivals), valueOf(&w.peers.relayed))
	if len(rivals) == 0 {
		return ""
	}
	slices.Sort(rivals)
	return fmt.Sprintf("the cluster has split, and the part with %s may have accepted writes too; both parts have stopped. "+
		"Choose the data to keep, and run pgproxy watchdog rejoin on each member of the other part", strings.Join(slices.Compact(rivals), " and "))
}

// checkServing returns an error if this member must not confirm, grant or accept a lease.
func (w *Watchdog) checkServing() error {
	if !w.peers.mayVote() {
		return errNotVoting
	}
	if why := w.Split(); why != "" {
		return errors.New(why)
	}
	return nil
}

// identity returns the cluster identity of this member.
func (w *Watchdog) identity(n *node) takeover.Identity {
	// The last entry can be seconds old in a working cluster, so the lease counts too.
	idle := max(min(time.Since(*n.log.last.Load()), time.Since(w.LeaseEnd())), 0)
	// A witness that has outlasted its site can receive a delayed entry after the takeover. If its cluster has really
	// continued, the members with a server show that.
	if end := w.LeaseEnd(); w.deps.Witness && !end.IsZero() && w.State().HasSites() {
		idle = max(time.Since(end), 0)
	}
	return takeover.Identity{
		Cluster: n.clusterID(), Takeovers: w.State().Takeovers, Needs: takeover.Needed(w.Voters()), Now: time.Now(), Idle: idle,
		Relaxed: !w.prescribesStrict(n),
	}
}

// strictness records whether the Raft log up to index prescribes strict replication.
type strictness struct {
	index  uint64
	strict bool
}

// prescribesStrict reports whether the whole Raft log of n prescribes strict replication. Without a lease, the
// applied state is no evidence, because a member applies no entry after a restart until it has a leader.
func (w *Watchdog) prescribesStrict(n *node) bool {
	strict := func(s *cluster.State) bool { return s.Guarantee != nil && s.Guarantee.Rule.Strict }
	if time.Now().Before(w.LeaseEnd()) {
		return strict(w.State())
	}
	if known := n.strictness.Load(); known != nil && known.index == n.raft.LastIndex() {
		return known.strict
	}
	state, last, err := n.finalState()
	if err != nil { // the member is stopping, or its files are damaged
		return valueOf(&n.strictness).strict || strict(w.State())
	}
	n.strictness.Store(&strictness{last.Index, strict(&state)})
	return strict(&state)
}

// takeoverHeader carries the result of lastTakeover in each call between members.
const takeoverHeader = "Pgproxy-Takeover"

// lastTakeover returns the cluster ID that the last takeover has created, or "" if there was none.
func (w *Watchdog) lastTakeover() string {
	if all := w.State().Takeovers; len(all) > 0 {
		return all[len(all)-1].To
	}
	return ""
}

// refuseOtherClusters wraps the handler of the calls. Members keep their names and Raft server IDs in a takeover,
// so a member that has missed it could otherwise get a lease or a vote, or change the cluster state.
func (w *Watchdog) refuseOtherClusters(calls http.Handler) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/hello" && r.URL.Path != "/join" && r.Header.Get(takeoverHeader) != w.lastTakeover() {
			respond(rw, http.StatusConflict, newCallError(errors.New("a takeover has separated the clusters of the two members")))
			return
		}
		calls.ServeHTTP(rw, r)
	})
}

// relation compares this member's cluster with that of the member that sent h.
func (w *Watchdog) relation(n *node, h memberInfo) takeover.Relation {
	if h.Identity == nil || n.empty() {
		return takeover.Unrelated
	}
	return takeover.Meet(w.identity(n), *h.Identity)
}

// watchIdentities compares this member's cluster identity with those of the other members until ctx ends. It
// lets a starting member vote, makes a superseded member join the newer cluster, and detects a split.
func (w *Watchdog) watchIdentities(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	n, began, booted := w.node.Load(), time.Now(), w.hostBooted()
	answers := map[string]takeover.Answer{}
	for ctx.Err() == nil {
		others := w.discoverMembers(ctx, helloRequest{})
		for name, h := range others {
			idle := cmp.Or(h.Identity, new(takeover.Identity)).Idle
			answers[name] = takeover.Answer{Relation: w.relation(n, h), Voting: !h.Starting, IdleWitness: h.IdleWitness, Idle: idle}
			if answers[name].Relation == takeover.Superseded {
				w.requestRestart(ctx, w.leaveFor(name, h.Cluster))
				return
			}
		}
		w.noteRivals(n, others, answers)
		other := w.config().partnerOf(w.deps.Name)
		w.partner.diskFailed.Store(other != nil && others[other.Name].Health.DiskFailed)
		wait := identityInterval
		if !w.peers.mayVote() && ctx.Err() == nil {
			wait = discoverInterval
			w.considerVoting(n, answers, booted, time.Since(began))
		}
		sleep.For(ctx, wait)
	}
}

// considerVoting lets a starting member vote if the answers allow it.
func (w *Watchdog) considerVoting(n *node, answers map[string]takeover.Answer, booted bool, waited time.Duration) {
	candidates := slices.DeleteFunc(n.others(), func(name string) bool {
		m := w.config().member(name)
		if m == nil {
			return w.config().Bootstrap // a file that need not list a member does not disown it by omitting it
		}
		return m.Witness
	})
	start := takeover.Start{
		Member: w.deps.Name, Candidates: candidates, Voters: w.Voters(), Answers: answers, State: w.LastKnownState(), Booted: booted, Wait: w.deps.StartWait,
	}
	if !start.MayVote(waited) {
		now := &awaited{start.Unanswered(), start.SilentSite()}
		if before := w.peers.awaited.Swap(now); before == nil || before.site != now.site {
			w.log.Info("watchdog: waiting for members that may have taken over", "members", now.members, "limit", start.Limit())
		}
		return
	}
	w.peers.beginVoting()
	timers := n.raft.ReloadableConfig()
	timers.HeartbeatTimeout, timers.ElectionTimeout = w.timers.Heartbeat(), w.timers.Heartbeat()
	if err := n.raft.ReloadConfig(timers); err != nil {
		w.fail(fmt.Errorf("BUG: Raft rejected validated timers: %w", err))
	}
}

// noteRivals updates the rivals from the responses in others. A rival that does not respond stays a rival.
func (w *Watchdog) noteRivals(n *node, others map[string]memberInfo, answers map[string]takeover.Answer) {
	before, wasSplit := valueOf(&w.peers.rivals), w.Split() != ""
	rivals := slices.DeleteFunc(slices.Clone(before), func(name string) bool {
		_, responded := others[name]
		return responded
	})
	var relayed []string
	for name, h := range others {
		if relation := answers[name].Relation; relation == takeover.Split {
			rivals = append(rivals, name)
		} else if relation == takeover.Same {
			relayed = append(relayed, h.Rivals...)
		}
	}
	slices.Sort(rivals)
	w.peers.relayed.Store(&relayed)
	if !slices.Equal(rivals, before) {
		if err := w.peers.setRivals(n.store, rivals); err != nil {
			w.log.Warn("watchdog: cannot record the split in data_dir", "err", err)
		}
	}
	if why := w.Split(); wasSplit != (why != "") {
		if why != "" {
			w.log.Error("watchdog: the cluster has split", "why", why)
		} else {
			w.log.Info("watchdog: the split has ended")
		}
		w.leaderChanged.Notify()
	}
}

// leaveFor returns the change of data_dir with which this member leaves its cluster for that of another member.
func (w *Watchdog) leaveFor(member, clusterID string) func(*node) error {
	return func(*node) error {
		w.log.Warn("watchdog: leaving the former cluster to join that of another member", "member", member)
		if err := setFilesAside(w.deps.DataDir); err != nil {
			w.fail(err)
			return err
		}
		w.peers.successor.Store(&clusterID)
		w.mu.Lock()
		w.holder.Store(&lease.Holder{}) // the other cluster may have a lower Raft term
		w.mu.pending = nil
		w.mu.Unlock()
		w.publish(cluster.State{})
		return nil
	}
}

// Rejoin gives up this member's part of a split cluster, and makes the member join the other part.
func (w *Watchdog) Rejoin(ctx context.Context) error {
	if w.Split() == "" {
		return errors.New("the cluster has not split")
	}
	if w.node.Load() == nil {
		return errors.New("this member is still starting; try again")
	}
	n, others := w.node.Load(), w.discoverMembers(ctx, helloRequest{})
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if w.relation(n, others[name]) == takeover.Split {
			return w.restartRaft(ctx, w.leaveFor(name, others[name].Cluster))
		}
	}
	return errors.New("no member of the other part responds")
}
