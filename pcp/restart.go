package pcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
)

const (
	// checkRestartVerb is the forwarded request for Deps.CheckRestart.
	checkRestartVerb = "check-restart"
	// describeRestartVerb is the forwarded request for Deps.DescribeRestart.
	describeRestartVerb = "describe-restart"
	// settleWait is how long a restart waits for a server to stream again, or to replay the primary's new
	// limits. It exceeds the longest time between two attempts of an agent to start its server.
	settleWait = 2 * time.Minute
)

// RestartOptions is the body of the restart command.
type RestartOptions struct {
	Pending bool `json:"pending,omitempty"` // restart only the servers on which a setting or an update waits for a restart
	// Node restarts only this server. The primary then restarts in place.
	Node string `json:"node,omitempty"`
	// KeepPrimary restarts the primary in place instead of switching over, even if no unlogged table has rows.
	KeepPrimary bool `json:"keep_primary,omitempty"`
	// AcceptPause and AcceptDefects are the same as in SwitchoverOptions.
	AcceptPause   bool `json:"accept_pause,omitempty"`
	AcceptDefects bool `json:"accept_defects,omitempty"`
	// Steps is the plan that the operator has confirmed. If it is not nil, the command fails if its own plan
	// is different.
	Steps []RestartStep `json:"steps,omitzero"`
}

// command returns the command line that continues a run with these options.
func (o RestartOptions) command() string {
	if o.KeepPrimary && o.Node == "" {
		return "pgproxy restart --keep-primary"
	}
	return strings.TrimSpace("pgproxy restart " + o.Node)
}

// RestartPlan describes what the restart command would do.
type RestartPlan struct {
	Steps []RestartStep `json:"steps"`
	Notes []string      `json:"notes,omitempty"`
}

// restartItem is the stream item of the restart command. Exactly one field is set.
type restartItem struct {
	Plan  *RestartPlan `json:"plan,omitempty"`
	Event *Event       `json:"event,omitempty"`
}

// ErrPlanChanged is the error of Restart if RestartOptions.Steps is no longer the plan.
var ErrPlanChanged = errors.New(planChanged + "; nothing was changed, so run pgproxy restart again")

// planChanged begins the text of each error that means ErrPlanChanged.
const planChanged = "the plan has changed since it was shown"

// lateChangeError is ErrPlanChanged for a run that may have restarted standbys.
type lateChangeError struct{ error }

// Is reports whether target is ErrPlanChanged.
func (lateChangeError) Is(target error) bool { return target == ErrPlanChanged }

// PlanRestart returns the steps that Restart would take. It changes nothing, but waits for the current step of
// an interrupted restart. fn is called with a notice about such a wait.
func (c *Client) PlanRestart(ctx context.Context, pending bool, fn func(Event) error) (plan RestartPlan, err error) {
	return c.PlanRestartWith(ctx, RestartOptions{Pending: pending}, fn)
}

// PlanRestartWith is like PlanRestart, with further options.
func (c *Client) PlanRestartWith(ctx context.Context, o RestartOptions, fn func(Event) error) (plan RestartPlan, err error) {
	_, err = c.streamRestart(ctx, "restart/plan", o, &plan, fn)
	return plan, err
}

// Restart restarts the PostgreSQL servers one at a time, and passes its progress to fn. If ctx is canceled or
// the connection is lost, the current step is completed, and another call continues with the next one.
func (c *Client) Restart(ctx context.Context, o RestartOptions, fn func(Event) error) (string, error) {
	return c.streamRestart(ctx, "restart", o, new(RestartPlan), fn)
}

func (c *Client) streamRestart(ctx context.Context, path string, o RestartOptions, plan *RestartPlan, fn func(Event) error) (string, error) {
	done, err := stream(ctx, c, http.MethodPost, path, o, func(item restartItem) error {
		if item.Plan != nil {
			*plan = *item.Plan
		}
		if item.Event == nil {
			return nil
		}
		return fn(*item.Event)
	})
	switch {
	case err == nil:
	case err.Error() == ErrPlanChanged.Error():
		err = ErrPlanChanged
	case strings.HasPrefix(err.Error(), planChanged):
		err = lateChangeError{err}
	}
	return done, err
}

// restartRun is one request to plan or run a rolling restart.
type restartRun struct {
	s       *Server
	r       *request
	options RestartOptions
	since   uint64   // epoch at which the request arrived
	id      uint64   // cluster.Restart.ID, once the run has begun
	primary string   // the primary that the next step expects
	due     []string // servers that the plan restarts
	repairs []string // see planned.Change
	// unlogged is the result of unloggedWarning if that makes the run keep the primary.
	unlogged string
	// started holds the RestartCheck.Started of each server at the time of planning.
	started map[string]string
	// rejected holds the number of each server's RestartCheck.Rejected at the time of planning.
	rejected map[string]int
}

// planRestart responds with the plan of a rolling restart.
func (s *Server) planRestart(ctx context.Context, r *request) error {
	plan, err := (&restartRun{s: s, r: r}).plan(ctx)
	if err != nil {
		return err
	}
	if err := r.out.item(restartItem{Plan: &plan}); err != nil {
		return err
	}
	return r.out.endUnchanged("nothing was changed")
}

// restart restarts the servers one at a time, and stops at the first failure. Each step is one command in the
// Raft log that the leader and the agents complete by themselves, so an interruption leaves nothing to undo.
func (s *Server) restart(ctx context.Context, r *request) error {
	if s.restarting.Swap(true) {
		return errOtherRestart("is running on " + s.deps.Member)
	}
	defer s.restarting.Store(false)
	defer s.restartRun.Store(0)
	run := &restartRun{s: s, r: r}
	plan, err := run.plan(ctx)
	if err != nil {
		return err
	}
	if run.options.Steps != nil && !slices.Equal(run.options.Steps, plan.Steps) {
		return conflict("%v", ErrPlanChanged)
	}
	if len(plan.Steps) == 0 && s.deps.Cluster.State().Restart == nil {
		return r.out.endUnchanged("no server needs a restart")
	}
	if err := run.begin(ctx); err != nil {
		return err
	}
	for i, step := range plan.Steps {
		if err := run.say(step.Node, "restart_step", fmt.Sprintf("step %d of %d: %s", i+1, len(plan.Steps), step)); err != nil {
			return err
		}
		if err := run.perform(ctx, step); errors.Is(err, errRestartEnded) || errors.Is(err, errUnloggedRows) {
			return err
		} else if err != nil {
			return fmt.Errorf("step %d of %d failed: %w; remove the cause and run %s again to continue", i+1, len(plan.Steps), err, run.options.command())
		}
	}
	return run.finish(ctx)
}

// errUnloggedRows ends a run before a switchover that would lose rows which the plan did not know of.
var errUnloggedRows = conflict("%s, because an unlogged table now has rows; run pgproxy restart again, which restarts the primary in place", planChanged)

// say streams a line of progress.
func (run *restartRun) say(node, kind, text string) error {
	return run.send(Event{At: time.Now(), Epoch: run.s.deps.Cluster.State().Epoch, Node: node, Kind: kind, Text: text})
}

func (run *restartRun) send(e Event) error { return run.r.out.item(restartItem{Event: &e}) }

// preparePause does the slow work of the step that stops the primary.
func (run *restartRun) preparePause(ctx context.Context, step RestartStep) (expectedPause, error) {
	return run.s.newPreparation(run.r, step.To, run.options.AcceptPause, run.send).run(ctx)
}

// plan decodes the request, checks all servers, and returns the steps.
func (run *restartRun) plan(ctx context.Context) (plan RestartPlan, err error) {
	if err := run.r.decode(&run.options); err != nil {
		return plan, err
	}
	state := run.s.deps.Cluster.State()
	if err := cmp.Or(run.s.checkRestartable(state), run.checkNode(state)); err != nil {
		return plan, err
	}
	run.since = state.Epoch
	if v, _ := run.s.deps.settledView(ctx); v.RunningRestart() != "" { // checkServers reports the error.
		return plan, errOtherRestart(v.RunningRestart())
	}
	outdated, _ := run.outdatedServers(ctx, state)
	if err := run.awaitAutomaticRestarts(ctx); err != nil {
		return plan, fmt.Errorf("%w; nothing was changed", err)
	}
	wait := run.s.deps.Timers.ElectionWait()
	if state.Restart != nil || len(outdated) > 0 {
		wait = settleWait
	}
	if err := run.settle(ctx, wait); err != nil {
		return plan, fmt.Errorf("%w; nothing was changed", err)
	}
	state = run.s.deps.Cluster.State()
	servers, err := run.checkServers(ctx, state)
	if err != nil {
		return plan, fmt.Errorf("%w; nothing was changed", err)
	}
	v, _ := run.s.deps.checkedView(ctx) // checkServers has just reached every agent
	if v.Slots, err = run.s.deps.currentSlots(ctx); err != nil && len(v.Slots) == 0 {
		plan.Notes = slotWarnings(nil, err, "")
	}
	if err := run.r.out.keepAlive(); err != nil {
		return plan, err
	}
	v.State = state // the one that servers describes
	plan.Notes = append(plan.Notes, run.markDue(v, servers)...)
	if servers[0].due && len(servers) > 1 && !run.keepsPrimary() {
		if run.unlogged = run.s.deps.unloggedWarning(ctx, ""); run.unlogged != "" {
			plan.Notes = append(plan.Notes, state.Primary+" stays the primary, because "+run.unlogged)
		}
	}
	if plan.Steps, err = orderRestart(servers[0], run.rank(v, servers)); plan.Steps == nil {
		plan.Steps = []RestartStep{}
	}
	if err := cmp.Or(err, run.checkOwner(run.s.deps.Cluster.State()), mayBegin(v, run.change(""))); err != nil {
		return plan, err
	}
	plan.Notes = append(plan.Notes, run.describeLastStep(ctx, plan.Steps, servers)...)
	// A plan that the operator has confirmed has had its estimate, and the step checks it again. A standby that cannot
	// stream allows no estimate before its restart.
	estimates := run.options.Steps == nil && !slices.ContainsFunc(servers, func(s *restartServer) bool { return s.disconnected })
	if i := slices.IndexFunc(plan.Steps, func(s RestartStep) bool { return s.Action != restartStandby }); i >= 0 && estimates {
		expected, err := run.preparePause(ctx, plan.Steps[i])
		if err != nil {
			return plan, fmt.Errorf("%w; nothing was changed", err)
		}
		if expected.length > 0 {
			plan.Notes = append(plan.Notes, expected.String())
		}
	}
	return plan, err
}

// markDue decides which servers the run restarts, and returns the plan's notes on them.
func (run *restartRun) markDue(v planned.View, servers []*restartServer) (notes []string) {
	state, o := v.State, run.options
	resumes := state.Restart.Resumable(v.Now) && state.Restart.Node == o.Node
	if resumes {
		notes = append(notes, "this continues an interrupted restart")
	}
	run.primary, run.started, run.rejected = state.Primary, make(map[string]string), make(map[string]int)
	for _, s := range servers {
		run.started[s.name], run.rejected[s.name] = s.Started, len(s.Rejected)
		if len(s.Pending) > 0 {
			notes = append(notes, s.describePending())
		}
		s.disconnected = s.name != state.Primary && !slices.Contains(v.Streaming(), s.name)
		if s.outdated = slices.ContainsFunc(v.Reports.Outdated(state), func(l *cluster.Local) bool { return l.Backend == s.name }); s.outdated {
			notes = append(notes, s.name+" needs a restart, because PostgreSQL was updated")
		}
		requested := !o.Pending && (!resumes || o.Node != "" || slices.Contains(state.Restart.Due, s.name))
		if s.due = run.concerns(s.name) && (requested || s.outdated || len(s.Pending) > 0); s.due {
			run.due = append(run.due, s.name)
		}
		isPending := func(need readiness.Setting) bool { return slices.Contains(s.Pending, need.Name) }
		if s.due && slices.ContainsFunc(readiness.Settings(readiness.Server{}), isPending) {
			run.repairs = append(run.repairs, s.name)
		}
	}
	for i := range state.Backends {
		if b := &state.Backends[i]; !takesPart(b) && run.concerns(b.Name) {
			notes = append(notes, b.Name+" is left out, because it is detached or has no agent")
		}
	}
	return notes
}

// concerns reports whether the operator has named this server, or none.
func (run *restartRun) concerns(name string) bool {
	return run.options.Node == "" || run.options.Node == name
}

func (run *restartRun) keepsPrimary() bool {
	return run.options.KeepPrimary || run.options.Node != "" || run.unlogged != ""
}

// change describes the run for package planned. target is empty if the primary stays.
func (run *restartRun) change(target string) planned.Change {
	return planned.Change{Kind: planned.Restart, Target: target, Restarts: run.due, Repairs: run.repairs, AcceptDefects: run.options.AcceptDefects}
}

// rank returns the standbys among servers, the best successor first, and marks those that the run does not promote.
func (run *restartRun) rank(v planned.View, servers []*restartServer) (standbys []*restartServer) {
	for _, as := range v.Standbys() {
		if i := slices.IndexFunc(servers, func(s *restartServer) bool { return s.name == as.Name }); i >= 0 {
			s := servers[i]
			if s.passedOver = s.whyPassedOver(as, servers[0]); run.keepsPrimary() {
				s.passedOver = "the primary is kept"
			} else if s.passedOver == "" {
				s.passedOver = v.Obstacle(run.change(s.name))
			}
			if slices.Contains(run.options.Steps, RestartStep{Action: restartSwitchover, Node: servers[0].name, To: s.name}) {
				standbys = slices.Insert(standbys, 0, s) // A change of the lag does not overrule the confirmed target.
			} else {
				standbys = append(standbys, s)
			}
		}
	}
	return standbys
}

// describeLastStep returns the notes on how the primary is restarted: what a switchover changes for clients, or
// which standbys cannot replace it.
func (run *restartRun) describeLastStep(ctx context.Context, steps []RestartStep, servers []*restartServer) (notes []string) {
	for _, step := range steps {
		switch {
		case step.Action == restartSwitchover:
			notes = run.s.deps.switchoverChanges(ctx, step.To, true)
		case step.Action == restartPrimary && !run.keepsPrimary():
			for _, s := range servers[1:] {
				if s.passedOver != "" {
					notes = append(notes, s.name+" is not promoted, because "+s.passedOver)
				}
			}
		}
	}
	return notes
}

// checkNode returns an error if the server that the operator has named cannot be restarted by itself.
func (run *restartRun) checkNode(state *cluster.State) error {
	name := run.options.Node
	switch b := state.Backend(name); {
	case name == "":
	case b == nil:
		return unknownServer(state, name)
	case !takesPart(b):
		return conflict("%s is detached or has no agent, so pgproxy does not restart it", name)
	case state.Restart.Resumable(time.Now()) && slices.ContainsFunc(state.Restart.Due, func(due string) bool { return due != name }):
		return conflict("a run of pgproxy restart is unfinished; complete it, or run pgproxy restart --cancel")
	}
	return nil
}

// takesPart reports whether a rolling restart includes b.
func takesPart(b *cluster.Backend) bool { return b.Agent != "" && b.Status != cluster.StatusDetached }

// checkRestartable returns an error if pgproxy cannot restart the servers of this cluster.
func (s *Server) checkRestartable(state *cluster.State) error {
	switch primary := state.Backend(state.LastPrimary()); {
	case s.deps.Patroni:
		return usePatroni("restart")
	case !s.deps.Managed:
		return conflict("restart requires failover.mode: managed")
	case primary == nil:
		return conflict("cannot restart the servers: there is no primary")
	case primary.Agent == "":
		return conflict("cannot restart the servers: the primary %s has no agent", primary.Name)
	case state.OnDisk(primary.Name):
		return conflict("restart does not support a DRBD disk; pgproxy promote restarts the server on the other host")
	}
	return nil
}

// await waits until why returns "". After limit without progress it fails with the last result of why. It tells the operator
// about a wait that is not short, and fails if another run has superseded this one.
func (run *restartRun) await(ctx context.Context, limit time.Duration, why func(*cluster.State) string) error {
	began, said, work := time.Now(), "", run.s.newWorkReporter(run.send)
	return run.s.follow(ctx, run.r, func(state *cluster.State) (bool, error) {
		if err := run.checkOwner(state); err != nil {
			return true, err
		}
		switch text, waited := why(state), time.Since(began); {
		case text == "":
			return true, nil
		case time.Since(work.advanced) >= limit:
			return true, conflict("%s", text)
		case waited >= keepAliveInterval && text != said:
			said = text
			return false, run.say("", "restart_waits", "waiting, because "+text)
		}
		return false, work.report(ctx, state)
	})
}

// settle waits for a failover, a switchover or the restart of a standby to end. It then waits up to limit until
// the primary is up and all standbys are streaming, except those that may need their restart for that.
func (run *restartRun) settle(ctx context.Context, limit time.Duration) error {
	if err := run.await(ctx, promoteWait+time.Minute, run.whyBusy); err != nil {
		return err
	}
	return run.await(ctx, limit, func(state *cluster.State) string {
		if why := (planned.View{State: state}).Obstacle(planned.Change{Kind: planned.Restart}); why != "" {
			return why
		}
		outdated, _ := run.outdatedServers(ctx, state)
		settled := append(run.s.streamingStandbys(state), outdated...)
		if run.id == 0 { // The restart may be the remedy for the named standby.
			settled = append(settled, run.options.Node)
		}
		for i := range state.Backends {
			if b := &state.Backends[i]; takesPart(b) && b.Name != state.Primary && !slices.Contains(settled, b.Name) {
				return fmt.Sprintf("%s is not streaming from %s (see pgproxy health, or detach it to leave it out)", b.Name, state.Primary)
			}
		}
		return ""
	})
}

// whyBusy describes the step or operation in progress, which ends by itself. It returns "" if there is none.
func (run *restartRun) whyBusy(state *cluster.State) string {
	if state.Operation == nil && !state.RestartingStandby() {
		return ""
	}
	return planned.View{State: state}.Obstacle(planned.Change{Kind: planned.Restart})
}

// checkServers asks the agents what a restart would change. The primary is the first server of the result.
func (run *restartRun) checkServers(ctx context.Context, state *cluster.State) ([]*restartServer, error) {
	if p := state.UpPrimary(); p == nil || !takesPart(p) {
		return nil, conflict("no primary with an agent is up")
	}
	if _, err := run.s.deps.awaitReports(ctx); err != nil {
		return nil, err
	}
	if err := run.r.out.keepAlive(); err != nil {
		return nil, err
	}
	servers, failures := []*restartServer{nil}, make([]error, len(state.Backends))
	var asked sync.WaitGroup
	for i := range state.Backends {
		b := &state.Backends[i]
		if !takesPart(b) {
			continue
		}
		s := &restartServer{name: b.Name, position: i}
		if b.Name == state.Primary {
			servers[0] = s
		} else {
			servers = append(servers, s)
		}
		asked.Go(func() { s.RestartCheck, failures[i] = run.checkServer(ctx, b) })
	}
	asked.Wait()
	return servers, cmp.Or(failures...) // The servers usually share their cause, and the refusal has only one line.
}

func (run *restartRun) checkServer(ctx context.Context, b *cluster.Backend) (cluster.RestartCheck, error) {
	d := &run.s.deps
	check, err := askAgent(ctx, d, b.Agent, checkRestartVerb, d.CheckRestart, commandTimeout)
	if err == nil {
		return check, nil
	}
	why := strings.TrimPrefix(err.Error(), b.Name+": ")
	switch check, fatal := askAgent(ctx, d, b.Agent, describeRestartVerb, d.DescribeRestart, reportTimeout); {
	case fatal != nil:
		return check, conflict("cannot restart %s: %s", b.Name, why)
	case !run.options.AcceptDefects:
		return check, conflict("cannot restart %s: %s; --accept-defects proceeds anyway", b.Name, why)
	default:
		return check, nil
	}
}

// perform carries out one step, and waits until all standbys are streaming again.
func (run *restartRun) perform(ctx context.Context, step RestartStep) error {
	if err := run.prepare(ctx, step); err != nil {
		return err
	}
	c := cluster.Command{Kind: cluster.KindRestartStandby, Backend: step.Node}
	if step.Action != restartStandby {
		checked := time.Now()
		expected, err := run.preparePause(ctx, step)
		if err == nil && time.Since(checked) >= keepAliveInterval { // a slot may have been created meanwhile
			err = run.prepare(ctx, step)
		}
		if err != nil {
			return err
		}
		c = cluster.Command{Kind: cluster.KindBegin, Backend: step.Node, Operation: cluster.Switchover, Target: step.Node, Override: expected.length > 0}
		if step.Action == restartSwitchover {
			if c.Target = step.To; run.s.deps.unloggedWarning(ctx, step.To) != "" {
				return errUnloggedRows
			}
		}
		run.primary = c.Target
	}
	if err := run.checkOwner(run.s.deps.Cluster.State()); err != nil {
		return err
	}
	begun, _, err := run.s.propose(ctx, run.r, c)
	if err != nil {
		return err
	}
	var failed error
	err = run.await(ctx, promoteWait+time.Minute, func(state *cluster.State) string {
		switch {
		case state.Epoch < begun.Epoch:
			return "the command has not reached this member"
		case step.Action != restartStandby:
			_, failed = switchoverResult(state, begun.Epoch, c.Target)
		case state.Restart.Failed != "":
			failed = conflict("%s: %s", step.Node, state.Restart.Failed)
		}
		return run.whyBusy(state)
	})
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	return run.settle(ctx, settleWait)
}

// prepare checks that the step is still safe. The files may have been edited since the plan was made. Before a
// standby's limits are lowered, it must have replayed the WAL record with the primary's new values.
func (run *restartRun) prepare(ctx context.Context, step RestartStep) error {
	var failed error
	err := run.await(ctx, settleWait, func(state *cluster.State) string {
		var servers []*restartServer
		if servers, failed = run.checkServers(ctx, state); failed != nil {
			return ""
		}
		if failed = run.checkRejected(servers); failed != nil {
			return ""
		}
		if state = run.s.deps.Cluster.State(); state.Primary != run.primary { // checkServers may have waited
			failed = conflict("%s has become the primary", state.Primary)
			return ""
		}
		if step.Action == restartSwitchover {
			slots, _ := run.s.deps.currentSlots(ctx) // after an error, the recorded slots count
			if lost := cluster.LostBy(slots, step.To); len(lost) > 0 {
				return fmt.Sprintf("%s has no ready copy of these logical slots: %s", step.To, slotNames(lost))
			}
		}
		for _, s := range servers[1:] {
			if i := servers[0].below(running, s, replayed); s.name == step.Node && i >= 0 {
				return fmt.Sprintf("%s has not replayed the primary's new value of %s yet", s.name, s.Limits[i].Name)
			}
		}
		return ""
	})
	return errors.Join(err, failed)
}

// checkRejected returns an error if a server has started only after its agent had undone a shared value.
func (run *restartRun) checkRejected(servers []*restartServer) error {
	for _, s := range servers {
		if n := len(s.Rejected); n > run.rejected[s.name] {
			return conflict("%s: %s, and runs with the previous one", s.name, s.Rejected[n-1].Explain(run.s.deps.Cluster.State()))
		}
	}
	return nil
}

// finish verifies that the servers were restarted and run with the values of their files, and ends the run.
func (run *restartRun) finish(ctx context.Context) error {
	servers, err := run.checkServers(ctx, run.s.deps.Cluster.State())
	if err != nil {
		return err
	}
	if err := run.checkRejected(servers); err != nil {
		return err
	}
	for _, s := range servers {
		if slices.Contains(run.due, s.name) && s.Started == run.started[s.name] {
			return conflict("%s was not restarted; see pgproxy events", s.name)
		}
		if text := s.describePending(); text != "" && run.concerns(s.name) {
			return conflict("all steps are done, but %s; run %s again", text, run.options.command())
		}
	}
	if err := run.checkOwner(run.s.deps.Cluster.State()); err != nil {
		return err
	}
	if _, _, err := run.s.propose(ctx, run.r, cluster.Command{Kind: cluster.KindRestart, Off: true}); err != nil {
		return err
	}
	if len(run.due) == 0 {
		return run.r.out.end("the restart is complete; %s is the primary", servers[0].name)
	}
	return run.r.out.end("restarted %s; %s is the primary", strings.Join(run.due, ", "), servers[0].name)
}
