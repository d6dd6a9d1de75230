package watchdog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/watchdog/lease"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// TakeoverPlan describes what a takeover by this member would do.
type TakeoverPlan struct {
	Off      []string       // the other members, which must not run
	Loss     string         // the acknowledged commits that may be lost; empty if there are none
	State    *cluster.State // the cluster state that the takeover would continue
	Standbys []string       // the members of Off whose standbys are not ahead
	// Stopped is Takeover's refusal if a stopped server on a running host may have more WAL, and otherwise empty.
	Stopped string
}

// PlanTakeover returns the consequences of Takeover, or the reason why Takeover would be refused.
func (w *Watchdog) PlanTakeover(ctx context.Context) (TakeoverPlan, error) {
	n := w.node.Load()
	switch {
	case n == nil || len(n.servers()) == 0:
		return TakeoverPlan{}, fmt.Errorf("%s has no cluster state to continue", w.deps.Name)
	case w.deps.Witness:
		return TakeoverPlan{}, errors.New("a witness has no server and cannot take over")
	case w.quorum() && w.Split() == "" || time.Now().Before(w.LeaseEnd()):
		return TakeoverPlan{}, fmt.Errorf("%s has a majority, so no takeover is needed", w.deps.Name)
	}
	w.links.endPauses() // An earlier refusal does not show that a member is still stopped.
	var seen map[string]cluster.Observation
	var probes sync.WaitGroup
	if w.deps.ProbeAll != nil {
		probes.Go(func() { seen = w.deps.ProbeAll(ctx) })
	}
	others := w.discoverMembers(ctx, helloRequest{})
	var survivors map[string]takeover.Survivor
	if w.deps.ProbeAll != nil {
		survivors = w.findSurvivors(ctx, others)
	}
	probes.Wait()
	s, err := w.situation(n)
	s.Survivors = survivors
	var running, empty []string
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if h := others[name]; err == nil && s.MayIgnoreEmpty() && h.Empty && !n.votes(h.ID) {
			empty = append(empty, name)
		} else {
			running = append(running, name)
		}
	}
	own := cluster.Report{MemberLinks: w.Links()}
	for _, name := range n.others() {
		if _, responds := others[name]; !responds && own.BlockageToMember(name).Lasted(0) {
			return TakeoverPlan{}, fmt.Errorf("pgproxy is running on %s, but the network blocks large packets or new connections; repair it, or stop pgproxy there", name)
		}
	}
	if len(running) > 0 && err == nil && seen != nil {
		if best := s.BestHost(seen); slices.Contains(running, best) {
			return TakeoverPlan{}, fmt.Errorf("pgproxy is running on %s; take over on %s, after you have stopped pgproxy on all other hosts", strings.Join(running, " and "), best)
		}
	}
	if len(running) > 0 {
		return TakeoverPlan{}, fmt.Errorf("pgproxy is running on %s; stop pgproxy there, but leave a standby running, so that its WAL can be compared", strings.Join(running, " and "))
	}
	if err == nil {
		err = ctx.Err() // an interrupted probe has not shown that its server is silent
	}
	if err != nil {
		return TakeoverPlan{}, err
	}
	if b := s.State.BackendOf(w.deps.Name); b != nil && (b.Rebuild || b.Status == cluster.StatusRecovering) {
		return TakeoverPlan{}, fmt.Errorf("%s needs a rebuild and cannot become the primary", b.Name)
	}
	for _, b := range s.State.Backends {
		if _, probed := seen[b.Name]; !probed && w.deps.ProbeAll != nil {
			return TakeoverPlan{}, fmt.Errorf("%s has not been probed, so its WAL cannot be compared; repeat the command, or else restart pgproxy here", b.Name)
		}
	}
	standbys, err := s.Compare(seen, empty)
	if err != nil {
		return TakeoverPlan{}, err
	}
	stopped, ahead, refusal := s.CompareStopped(seen)
	plan := TakeoverPlan{Off: n.others(), Loss: s.Loss(), State: s.State, Standbys: append(standbys, stopped...)}
	if refusal != "" {
		plan.Stopped = refusal + "; to give up that WAL instead, run pgproxy takeover --accept-loss --ignore-stopped"
		plan.Loss = strings.TrimSuffix("the WAL of "+strings.Join(ahead, " and ")+" is ignored; "+plan.Loss, "; ")
	}
	return plan, nil
}

// Takeover makes this member the only voter of a cluster with a new ID and the current cluster state (S10). The
// caller must have made sure that no other member runs. Unless acceptLoss is true, Takeover refuses if
// acknowledged commits may be lost. reason is recorded in the event.
func (w *Watchdog) Takeover(ctx context.Context, acceptLoss bool, reason string) error {
	return w.orderTakeover(ctx, acceptLoss, false, reason)
}

// TakeoverIgnoringStopped is like Takeover, but does not refuse because of TakeoverPlan.Stopped.
func (w *Watchdog) TakeoverIgnoringStopped(ctx context.Context, acceptLoss bool, reason string) error {
	return w.orderTakeover(ctx, acceptLoss, true, reason)
}

func (w *Watchdog) orderTakeover(ctx context.Context, acceptLoss, ignoreStopped bool, reason string) error {
	check := func(loss string) error {
		if loss != "" && !acceptLoss {
			return fmt.Errorf("%s; to give up those commits, run pgproxy takeover --accept-loss", loss)
		}
		return nil
	}
	plan, err := w.PlanTakeover(ctx)
	if plan.Stopped != "" && !ignoreStopped {
		return errors.New(plan.Stopped)
	}
	if err == nil {
		err = check(plan.Loss)
	}
	if err != nil {
		return err
	}
	t := cluster.Takeover{Manual: true, LossAccepted: acceptLoss}
	return w.restartRaft(ctx, w.takeoverChange(t, orderedBy(reason), func(s takeover.Situation) error { return check(s.Loss()) }))
}

// orderedBy returns the cause for the reason of an operator's takeover.
func orderedBy(reason string) *cause.Cause {
	if c := cause.Of(nil, reason); c.Is(cause.Ordered) {
		return c
	}
	return cause.Quote(reason)
}

// takeoverChange returns the change of data_dir that records t, provided that check accepts the final situation.
// The Raft log can grow until Raft has stopped, so an earlier check is not sufficient.
func (w *Watchdog) takeoverChange(t cluster.Takeover, why *cause.Cause, check func(takeover.Situation) error) func(*node) error {
	return func(old *node) error {
		// The other members may hold leases that this member's vote has confirmed until now.
		time.Sleep(lease.Stretched(w.timers.Lease()))
		files, err := w.openFiles(old)
		if err != nil {
			return err
		}
		defer files.store.Close()
		s, err := w.situation(files)
		if err == nil {
			err = check(s)
		}
		if err != nil {
			return err
		}
		// Another leader may have granted longer leases than this member would.
		time.Sleep(lease.Stretched(s.State.Marks.Lease - w.timers.Lease()))
		t.From, t.To, t.Member, t.Off, t.Strict = files.clusterID(), newNonce(), w.deps.Name, old.others(), s.Strict()
		next, err := cluster.Apply(*s.State, cluster.Command{Kind: cluster.KindTakeover, At: time.Now(), Takeover: &t, Cause: why}.For(s.State))
		if err != nil {
			return err
		}
		if err := files.replaceLog(next); err != nil {
			return fmt.Errorf("write data_dir: %w", err)
		}
		w.log.Warn("watchdog: this member has taken over and is the only voter", "without", t.Off, "reason", why.String())
		w.peers.beginVoting()
		return w.peers.setRivals(files.store, nil)
	}
}

// situation returns this member's knowledge, based on the whole Raft log of n. Its state has at least cluster.MinFormat.
func (w *Watchdog) situation(n *node) (takeover.Situation, error) {
	state, _, err := n.finalState()
	if err == nil {
		state, err = cluster.Apply(state, raiseToMinFormat())
	}
	if err != nil {
		return takeover.Situation{}, fmt.Errorf("read data_dir: %w", err)
	}
	report := w.report()
	forClients := slices.DeleteFunc(slices.Clone(report.Links), func(l cluster.Link) bool { return l.Replication })
	return takeover.Situation{
		Member: w.deps.Name, State: &state, Voters: w.Voters(), Paired: w.paired.Load(), Mode: w.cfg.twoHosts(),
		DiskFailed: w.DiskFault() != "", Local: report.Local,
		NoCarrier:   len(forClients) > 0 && !slices.ContainsFunc(forClients, func(l cluster.Link) bool { return l.Carrier }),
		Unreachable: len(forClients) > 0 && !slices.ContainsFunc(forClients, func(l cluster.Link) bool { return l.Carrier && l.Gateway }),
	}, nil
}

// others returns the sorted names of the other members in the Raft configuration.
func (n *node) others() (names []string) {
	for _, s := range n.servers() {
		if nameOf(s.ID) != nameOf(n.id) {
			names = append(names, nameOf(s.ID))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// votes reports whether the Raft server with the given ID is a voter.
func (n *node) votes(id string) bool {
	s := n.server(id)
	return s != nil && s.Suffrage == raft.Voter
}
