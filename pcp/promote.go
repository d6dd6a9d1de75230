package pcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// promote makes a standby the primary.
func (s *Server) promote(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	if o.IfNeeded && s.becomesPrimary(ctx, r, o.Node) {
		return r.out.endReached(true, "%s is already the primary", o.Node)
	}
	switch err = s.changePrimary(ctx, r, o); {
	case errors.Is(err, errDryRun):
		return r.out.endDryRun("%s would become the primary instead of %s", o.Node, s.deps.Cluster.State().LastPrimary())
	case o.IfNeeded && refused(err) && !r.proposed && s.becomesPrimary(ctx, r, o.Node): // Another request was faster.
		return r.out.endReached(true, "%s is already the primary", o.Node)
	}
	return err
}

// becomesPrimary waits for a running operation, and reports whether node is then the primary and up.
func (s *Server) becomesPrimary(ctx context.Context, r *request, node string) bool {
	work := s.newWorkReporter(r.sendEvent)
	err := s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		// A failover may be waiting for this very command.
		awaited := state.Operation != nil && (state.Operation.Kind.Planned() || state.Operation.Promotes(node))
		if !awaited || time.Since(work.advanced) > promoteWait {
			return true, nil
		}
		return false, work.report(ctx, state)
	})
	state := s.deps.Cluster.State()
	return err == nil && state.Operation == nil && state.UpPrimary() != nil && state.Primary == node
}

// changePrimary performs a switchover. It waits until the operation has finished, and then up to followWait for the
// other servers to stream from the new primary. If the request sets AcceptLoss, it replaces a lost primary instead.
func (s *Server) changePrimary(ctx context.Context, r *request, o nodeRequest) error {
	if o.DryRun {
		o.Wait = 0
	}
	if reports := s.recoveringPrimary(ctx); reports != nil && !o.HostOff {
		return s.interruptRecovery(ctx, r, o, reports)
	}
	if o.AcceptLoss {
		return s.acceptLoss(ctx, r, o.Node, o.HostOff)
	}
	if err := s.checkPromote(ctx, o); err != nil {
		return err
	}
	if err := s.sendChanges(ctx, r, o.Node); err != nil {
		return err
	}
	if !o.LoseUnlogged && s.primaryWorks(ctx) { // The refusal should not come only after the waits.
		if _, err := s.checkUnlogged(ctx, o); err != nil {
			return err
		}
	}
	if err := s.awaitCopies(ctx, r, o); err != nil {
		return err
	}
	checked := time.Now()
	expected, err := s.prepareSwitchover(ctx, r, o)
	if err != nil {
		return err
	}
	work := s.newWorkReporter(r.sendEvent)
	if expected.length > 0 {
		if err := work.say("", "pause_expected", expected.String()); err != nil {
			return err
		}
	}
	if err := s.awaitTransactions(ctx, r, time.Duration(o.Wait*float64(time.Second))); err != nil {
		return err
	}
	if time.Since(work.at) >= keepAliveInterval { // the awaited transactions may have written much
		if expected, err = s.prepareSwitchover(ctx, r, o); err != nil {
			return err
		}
	}
	if o.Wait > 0 || time.Since(checked) >= keepAliveInterval { // a slot may have been created meanwhile
		if err := s.awaitCopies(ctx, r, o); err != nil {
			return err
		}
	}
	unlogged, err := s.checkUnlogged(ctx, o)
	if err != nil {
		return err
	}
	if unlogged != "" {
		if err := work.say("", "unlogged_end", unlogged); err != nil {
			return err
		}
	}
	if err := s.sendBlockers(ctx, r, o.Node); err != nil {
		return err
	}
	state := s.deps.Cluster.State()
	before := s.streamingStandbys(state)
	next, _, err := s.propose(ctx, r, cluster.Command{
		Kind: cluster.KindBegin, Backend: state.Primary, Operation: cluster.Switchover, Target: o.Node, Override: expected.length > 0, Unlogged: unlogged != "",
	})
	if err != nil {
		return err
	}
	op := next.Operation
	if op == nil {
		return errors.New("BUG: a switchover was started, but the cluster state has no operation")
	}
	work.advanced = time.Now()
	send := s.eventSender(r, op.ID-1)
	err = s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		if _, err := send(state); err != nil {
			return true, err
		}
		over, err := switchoverResult(state, op.ID, o.Node)
		switch {
		case err != nil:
			return true, err
		case over:
			return true, nil
		case time.Since(work.advanced) > promoteWait:
			return true, fmt.Errorf("the switchover is still in progress after %v; see pgproxy events", promoteWait)
		}
		return false, work.report(ctx, state)
	})
	if err != nil {
		return err
	}
	// Expect the old primary to stream from the new one too, unless the two share a DRBD disk. In that case
	// the old host runs no server after the switchover.
	if !state.Shares(state.Primary, o.Node) {
		before = append(before, state.Primary)
	}
	return s.awaitFollowers(ctx, r, o.Node, before, send)
}

// acceptLoss promotes a standby after the primary was lost, even though the standby may be missing
// acknowledged commits. It waits up to promoteWait for the standby to become the primary, and fails if
// another primary is up first.
func (s *Server) acceptLoss(ctx context.Context, r *request, node string, hostOff bool) error {
	if s.deps.Patroni {
		return usePatroni("failover")
	}
	if !s.deps.Cluster.State().FailsOver(s.deps.Managed) {
		return conflict("promote requires failover.mode: managed, and servers with agents")
	}
	c := cluster.Command{Kind: cluster.KindAcceptLoss, Backend: node}
	if hostOff || s.deps.Cluster.State().OldVersion() != nil {
		reports, err := s.deps.awaitReports(ctx)
		if err == nil {
			c, err = downgradeCommand(s.deps.Cluster.State(), reports, s.presentMembers(), node, hostOff)
		}
		if err != nil {
			return err
		}
	}
	slots, _ := s.deps.currentSlots(ctx) // the primary is lost, so these are the recorded slots
	if err := s.sendSlotWarnings(r, node, slotWarnings(slots, nil, node)); err != nil {
		return err
	}
	// A command that is going to be refused deletes nothing.
	if _, refusal := cluster.Apply(*s.deps.Cluster.State(), c); refusal == nil {
		if err := s.sendAcceptedLoss(r, node); err != nil {
			return err
		}
	}
	before := s.deps.Cluster.State().Epoch
	if _, _, err := s.propose(ctx, r, c); err != nil {
		return err
	}
	return s.awaitReplacement(ctx, r, node, before, before)
}

// awaitReplacement streams the events after the epoch before, and waits until node is the primary. It fails if another
// primary is up from the epoch ordered on.
func (s *Server) awaitReplacement(ctx context.Context, r *request, node string, before, ordered uint64) error {
	work, send, lastProblem := s.newWorkReporter(r.sendEvent), s.eventSender(r, before), ""
	old := s.deps.Cluster.State().LastPrimary()
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		if _, err := send(state); err != nil {
			return true, err
		}
		if why := s.diskProblem(ctx, state, node); why != lastProblem && why != "" {
			lastProblem = why
			if err := r.out.item(Event{At: time.Now(), Epoch: state.Epoch, Backend: node, Node: node, Kind: "trouble", Reason: why, Text: why}); err != nil {
				return true, err
			}
		}
		switch {
		case state.Primary == node:
			return true, r.out.end("%s is the primary on timeline %d%s", node, state.Timeline, describeLostSlots(state))
		case state.Epoch < ordered:
		case state.UpPrimary() != nil && state.Primary != old:
			return true, conflict("%s was promoted instead of %s; see pgproxy events", state.Primary, node)
		case state.UpPrimary() != nil:
			return true, conflict("%s is back, and is the primary", state.Primary)
		case time.Since(work.advanced) > promoteWait:
			return true, fmt.Errorf("%s has not been promoted after %v; the command stays in effect, see pgproxy events", node, promoteWait)
		}
		return false, work.report(ctx, state)
	})
}

// diskProblem returns the reported reason why the host of node cannot use its DRBD disk, or "" if there is
// none.
func (s *Server) diskProblem(ctx context.Context, state *cluster.State, node string) string {
	if !state.OnDisk(node) {
		return ""
	}
	reports, _ := s.deps.reports(ctx)
	if d := diskReport(reports, state.Backend(node)); d != nil {
		return d.Trouble
	}
	return ""
}

const (
	// longTransaction is the age at which promote starts to report a transaction or wait for it. It equals
	// the default of hold.drain, the time that a switchover gives transactions to finish.
	longTransaction = time.Second
	// transactionsInterval is how often promote polls the members for long transactions.
	transactionsInterval = 500 * time.Millisecond
	// followWait is how long promote and recover wait for a standby to start streaming before they return
	// anyway.
	followWait = time.Minute
)

// awaitTransactions reports the long transactions on the primary, which a switchover would abort. If wait is
// positive, it waits for them, and fails if some remain after that time or a member has not reported its own.
func (s *Server) awaitTransactions(ctx context.Context, r *request, wait time.Duration) error {
	tick := time.NewTicker(transactionsInterval)
	defer tick.Stop()
	lastText, alive := "", time.Now()
	for began := time.Now(); ; {
		running, silent := s.longTransactions(ctx)
		over := time.Since(began) >= wait
		switch {
		case len(running) == 0 && (len(silent) == 0 || wait <= 0):
			return nil
		case over && wait > 0 && len(running) > 0:
			return conflict("after %v these sessions still have a running transaction: %s; nothing was changed", wait, strings.Join(running, ", "))
		case over && wait > 0:
			return conflict("after %v the transactions of these members are still unknown: %s; nothing was changed", wait, strings.Join(silent, ", "))
		}
		names := strings.Join(running, ", ")
		if len(running) == 0 {
			names = strings.Join(silent, ", ")
		}
		kind, now := "transactions_end", "these transactions will be aborted unless they finish in time: "+names
		if wait > 0 {
			kind, now = "transactions_awaited", "waiting for the transactions of "+names
		}
		if now != lastText {
			lastText = now
			e := Event{At: time.Now(), Epoch: s.deps.Cluster.State().Epoch, Text: now, Kind: kind, Reason: names}
			if err := r.out.item(e); err != nil {
				return err
			}
		}
		if over {
			return nil
		}
		if time.Since(alive) >= keepAliveInterval {
			alive = time.Now()
			if err := r.out.keepAlive(); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return s.streamEnd(ctx, r)
		case <-tick.C:
		}
	}
}

// sendBlockers streams an event that lists the sessions blocking WAL replay on node. The switchover
// terminates these sessions.
func (s *Server) sendBlockers(ctx context.Context, r *request, node string) error {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	state, names := s.deps.Cluster.State(), ""
	if b := state.Backend(node); b == nil { // the backend was removed during the wait for transactions
		return nil
	} else if b.Agent == s.deps.Member {
		names = s.deps.Blockers(ctx)
	} else if s.deps.callMember(ctx, b.Agent, "blockers", nil, &names) != nil {
		return nil // the switchover does not depend on the notice
	}
	if names == "" {
		return nil
	}
	return r.out.item(Event{
		At: time.Now(), Epoch: state.Epoch, Backend: node, Node: node, Kind: "sessions_end", Reason: names,
		Text: "these sessions block WAL replay and will be terminated: " + names,
	})
}

// longTransactions returns a description of each session whose transaction or statement has run on the
// primary for at least longTransaction. silent describes the members that have not listed their sessions. It
// omits lost members, which have no lease and thus no transaction on the primary.
func (s *Server) longTransactions(ctx context.Context) (long, silent []string) {
	primary := s.deps.Cluster.State().Primary
	all, absent := s.deps.allSessions(ctx)
	for _, m := range s.deps.Watchdog().Members {
		if why, ok := absent[m.Name]; ok && (m.State == stateLeader || m.State == stateFollower) {
			silent = append(silent, fmt.Sprintf("%s (%s)", m.Name, why))
		}
	}
	for _, c := range all {
		if c.OnPrimary(primary) >= longTransaction {
			long = append(long, strings.TrimSpace(fmt.Sprintf("%s %s@%s %s", c.Name(), c.User, c.Database, oneLine(c.Application))))
		}
	}
	slices.Sort(long)
	return long, silent
}

// streamingStandbys returns the standbys that stream from the primary.
func (s *Server) streamingStandbys(state *cluster.State) []string {
	return planned.View{State: state, Observed: s.deps.Observations()}.Streaming()
}

// awaitFollowers waits up to followWait for servers to stream from the new primary, and then sends the result
// of the command.
func (s *Server) awaitFollowers(ctx context.Context, r *request, primary string, servers []string, send func(*cluster.State) (bool, error)) error {
	servers = slices.DeleteFunc(servers, func(name string) bool { return name == primary })
	late, work := time.Now().Add(followWait), s.newWorkReporter(r.sendEvent)
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		if _, err := send(state); err != nil {
			return true, err
		}
		there := s.streamingStandbys(state)
		missing := slices.DeleteFunc(slices.Clone(servers), func(name string) bool { return slices.Contains(there, name) })
		unchecked := state.Logical != nil && state.Logical.Unchecked
		if (len(missing) > 0 || unchecked) && time.Now().Before(late) && state.Primary == primary {
			return false, work.report(ctx, state)
		}
		sentence := fmt.Sprintf("%s is the primary on timeline %d", primary, state.Timeline)
		if c := state.LastChange(); c != nil && c.To == primary {
			sentence += fmt.Sprintf("; writes waited %.1fs", c.NoWrites.Seconds())
		}
		sentence += describeLostSlots(state)
		if len(servers) == 0 { // no standby is expected, as with two hosts that share a DRBD disk
			return true, r.out.end("%s", sentence)
		}
		if len(missing) == 0 {
			return true, r.out.end("%s; %s", sentence, describeFollowers(servers))
		}
		return true, r.out.end("%s; not streaming yet: %s", sentence, strings.Join(missing, ", "))
	})
}

// describeFollowers returns the message that lists the servers streaming from the new primary.
func describeFollowers(servers []string) string {
	if len(servers) == 1 {
		return servers[0] + " is streaming from it"
	}
	return strings.Join(servers, " and ") + " are streaming from it"
}

// checkPromote rejects a switchover that cannot be carried out, for example because an agent is missing.
// cluster.Apply performs the remaining checks on the cluster state.
func (s *Server) checkPromote(ctx context.Context, o nodeRequest) error {
	node := o.Node
	if s.deps.Patroni {
		return usePatroni("switchover")
	}
	if !s.deps.Managed {
		return conflict("promote requires failover.mode: managed")
	}
	v, _ := s.deps.view(ctx) // awaitAgents reports the error.
	change := planned.Change{Kind: planned.Rescue, Target: node, AcceptDefects: o.AcceptDefects}
	if v.PrimaryWorks() && node != v.State.Primary {
		v, _ = s.deps.checkedView(ctx)
		change.Kind = planned.Switchover
	}
	if err := mayBegin(v, change); err != nil {
		return err
	}
	state := v.State
	old, target := state.Backend(state.Primary), state.Backend(node)
	switch {
	case old == nil:
		return conflict("cannot switch over: there is no primary")
	case old != target && old.Status == cluster.StatusDown && state.Guarantee.AtStake(old.Name) != "":
		return conflict("%s is down, and %s; to discard those commits, run pgproxy promote %s --accept-loss", old.Name, state.Guarantee.AtStake(old.Name), s.bestStandby(state, node))
	case old == target:
		return conflict("%s is already the primary", node)
	}
	if best := state.Backend(s.bestStandby(state, node)); best != nil && old.Status == cluster.StatusDown {
		if why := state.BeyondMaxLoss(best.Name, state.MostWAL(best.Name, v.Reports[best.Agent].Local)); why != nil {
			return conflict("%s is down, and %s", old.Name, why)
		}
	}
	// With a DRBD disk the target runs no server, so there is no streaming to check.
	if err := s.awaitAgents(ctx, old, target); err != nil || state.OnDisk(old.Name) {
		return err
	}
	return s.requireStreaming(ctx, node)
}

// requireStreaming rejects a switchover target that is not receiving WAL. Otherwise the primary would be
// stopped, the target would never get its remaining WAL, and writes would be blocked for nothing.
func (s *Server) requireStreaming(ctx context.Context, node string) error {
	reports, err := s.deps.awaitReports(ctx)
	if err != nil {
		return err
	}
	for _, r := range reports {
		// If the primary's storage is failing, no standby may be streaming, so allow the switchover anyway.
		// The checks before a promotion (rule S5 in docs/dev/safety.md) still apply.
		if f := r.Outcome.Failing(); f != nil && f.Storage {
			return nil
		}
		if slices.ContainsFunc(r.Probes, func(p cluster.ProbeResult) bool { return p.Backend == node && p.Streaming }) {
			return nil
		}
	}
	return conflict("%s does not stream from the primary and would not receive its remaining WAL; see pgproxy health", node)
}

// switchoverResult reports whether the switchover with the given ID has ended, and returns an error if it
// failed.
func switchoverResult(s *cluster.State, id uint64, target string) (over bool, err error) {
	if s.Epoch < id || s.Operation != nil && s.Operation.ID == id {
		return false, nil
	}
	var why string
	for _, e := range eventsAfter(s, id) {
		switch e.Kind {
		case cluster.EventSwitchoverStep:
			if e.Detail == cluster.PhaseRestart.String() {
				why = e.Text()
			}
		case cluster.EventSwitchoverEnded, cluster.EventFailoverEnded:
			why = e.Text()
		case cluster.EventNodeToRebuild:
			why = e.Why()
		case cluster.EventPrimary:
			if e.Backend == target {
				return true, nil
			}
			return true, conflict("the switchover to %s failed, and %s is the primary: %s", target, e.Backend, cmp.Or(why, e.Text()))
		default:
		}
	}
	switch {
	case why != "":
		return true, conflict("the switchover to %s failed: %s", target, why)
	case s.Primary == target:
		return true, nil
	}
	return true, conflict("the switchover to %s ended, but the primary is %q", target, s.Primary)
}
