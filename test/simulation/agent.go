package simulation

import (
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	inspectEvery = 250 * time.Millisecond
	stepTimeout  = 10 * time.Second
	retryAfter   = time.Second
	restartWait  = 2 * time.Second
	rewindTakes  = time.Second
	rebuildTakes = 3 * time.Second
)

// agent models a server's agent. It inspects the simulated server, lets the production function agent.Next
// choose a step, and carries that step out.
type agent struct {
	m      *member
	v      *server
	files  plan.Files // the agent's files on disk, which survive a crash
	halted bool       // the server was shut down by an operator

	// The remaining fields model the memory of the agent's process.
	seen          plan.Server
	tried         map[plan.Action]plan.Attempt
	task          *task
	cold          bool
	down          time.Time
	idle          time.Time
	inspectionDue bool
	update        *cluster.Update
	restart       cluster.RestartResult
	examined      plan.Examined
	quiet         []cluster.Stretch

	frozen       time.Time      // since when every inspection has found the server frozen
	tested       plan.TestWrite // the last test write for the synchronous configuration
	inForce      uint64         // reported as cluster.Local.Guaranteed
	followers    []string
	renamed      bool
	sendersKnown bool // the agent has read the WAL senders
	caughtUp     []string
	recentEnd    cluster.LSN // end of the WAL when it did
	ordered      string      // the last value requested for synchronous_standby_names

	watch plan.LogicalWatch
	slots *cluster.LogicalReport

	asked    time.Time // when the agent sent the query that is still unanswered
	answered time.Time
}

// task is a step that the agent is carrying out.
type task struct {
	step   plan.Step
	ended  bool
	asking bool // true while the step waits for the leader's confirmation
}

func newAgent(m *member, v *server) *agent {
	a := &agent{m: m, v: v}
	if m.sim.shape.upgrades {
		a.files.Upgrade.Prepared = newVersion
	}
	return a
}

func (a *agent) start() {
	a.restart, a.examined = cluster.RestartResult{}, plan.Examined{}
	a.tried, a.task, a.cold = map[plan.Action]plan.Attempt{}, nil, true
	a.down, a.idle, a.inspectionDue = time.Time{}, time.Time{}, false
	a.frozen, a.asked, a.answered = time.Time{}, time.Time{}, time.Time{}
	a.inspect()
	a.m.every(inspectEvery, a.inspect)
	if a.m.sim.shape.rule != nil {
		a.tested, a.followers, a.sendersKnown = plan.TestWrite{}, nil, false
		a.m.every(guaranteeEvery, a.guarantee)
	}
	if a.quiet = nil; a.m.sim.shape.harmless { // Other runs write nothing but commits.
		a.m.every(time.Second, a.findQuiet)
	}
	if a.watch, a.slots = (plan.LogicalWatch{}), nil; a.m.sim.consumer != nil {
		a.m.every(guaranteeEvery, a.keepSlots)
	}
}

// crash drops the agent's current task. Work that the server has already begun continues.
func (a *agent) crash() { a.task = nil }

// inspectSoon schedules an inspection because the cluster state has changed.
func (a *agent) inspectSoon() {
	if !a.inspectionDue {
		a.inspectionDue = true
		a.m.in(time.Millisecond, func() {
			a.inspectionDue = false
			a.inspect()
		})
	}
}

// inspect records the server's current state. If no step is running, it schedules the choice of the next
// step.
func (a *agent) inspect() {
	now := a.m.clock()
	before := a.seen
	a.seen, a.update = a.see(), a.v.update()
	switch a.seen.State {
	case cluster.ServerPrimary, cluster.ServerStandby:
		a.cold, a.halted, a.down = false, false, time.Time{}
	case cluster.ServerStopped, cluster.ServerMissing:
		if a.down.IsZero() {
			a.down = now
		}
	case cluster.ServerUnknown, cluster.ServerStarting, cluster.ServerHung, cluster.ServerBusy:
	}
	switch {
	case a.seen.State != cluster.ServerStandby || a.seen.Streaming:
		a.idle = time.Time{}
	case a.idle.IsZero():
		a.idle = now
	}
	if before.State != a.seen.State || before.Receiver != a.seen.Receiver || before.Follows != a.seen.Follows || before.Timeline != a.seen.Timeline {
		a.m.nudge()
	}
	a.m.sim.assertFenced(a)
	if a.task == nil {
		a.m.soon(a.next)
	}
}

func (a *agent) view() plan.View {
	stopped := plan.StoppedUnknown
	if a.cold {
		stopped = plan.StoppedBeforeAgent
	} else if a.halted {
		stopped = plan.StoppedByOperator
	}
	files := a.files
	files.Upgrade.Known = true
	files.Marker = files.Marker && a.m.sim.mutant != markerOverlooked
	return plan.View{
		Disk: plan.DiskView{Shared: a.m.keeper != nil, Usable: a.m.keeper != nil && a.m.keeper.usable()},
		Now:  a.m.clock(), Backend: a.v.name, State: a.m.sim.mutant.seen(a.m.state, a.v.name, a.seen.Timeline), Server: a.seen, Files: files, Tried: a.tried,
		Restart: a.restart, Stopped: stopped, DownSince: a.down, NotStreamingSince: a.idle, QuorumUntil: later(a.m.holder.End(), a.m.since),
		Managed: a.m.sim.mutant != neverFenced, FenceAfter: a.m.sim.timers.FenceAfter(), RestartWait: restartWait, LostWAL: a.compare().Ahead != "",
		Examined: a.examined,
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (a *agent) see() plan.Server {
	v := a.v
	s := plan.Server{SystemID: v.system, Timeline: v.timeline, End: v.end(), History: v.history, StandbySignal: v.signal, Rewindable: true}
	switch {
	case v.unmounted(), v.upgrade.missing:
		return plan.Server{State: cluster.ServerMissing}
	case v.frozen:
		s.State = cluster.ServerHung
	case v.starting:
		s.State = cluster.ServerStarting
	case !v.up:
		s.State = cluster.ServerStopped
		s.Clean, s.WasPrimary, s.Backup = v.clean, v.wasPrimary && a.m.sim.mutant != sameTimelineRewound, v.backup
		if c := v.copied; c != nil {
			s.Timeline, s.End, s.History, s.Clean, s.WasPrimary = c.timeline, c.checkpoint, nil, false, true
		}
	case v.standby:
		s.State = cluster.ServerStandby
		s.Follows, s.Receiver, s.Streaming = v.source, v.receiver != nil, v.receiver != nil
		if s.Streaming {
			s.Streamed = s.End
		}
	default:
		s.State = cluster.ServerPrimary
	}
	if v.signal && !v.wasPrimary && s.State != cluster.ServerPrimary {
		s.WAL = v.extent()
	}
	return s
}

func (a *agent) report() *cluster.Local {
	l := plan.Report(a.view())
	l.Postmaster, l.Processes = a.processes()
	l.Comparison, l.Logical, l.Update = a.compare(), a.slots, a.update
	if a.m.keeper != nil {
		l.Disk = a.m.keeper.local()
	}
	if a.task != nil {
		l.Task = a.task.step.Action.String()
	}
	if l.Server == cluster.ServerPrimary {
		l.Guaranteed, l.Followers, l.Renamed = a.inForce, a.followers, a.renamed
		l.CaughtUp, l.SendersUnknown = a.caughtUp, !a.sendersKnown
		l.Quiet = a.quiet
	}
	return &l
}

// processes returns the state of the postmaster and the evidence about the server's processes, for the
// agent's report.
func (a *agent) processes() (cluster.Postmaster, *cluster.ProcessEvidence) {
	v, now := a.v, a.m.clock()
	switch {
	case !v.up:
		return cluster.PostmasterGone, nil
	case v.stopping:
		return cluster.PostmasterStopping, nil
	}
	if a.asked.IsZero() {
		a.asked = now
	}
	e := &cluster.ProcessEvidence{}
	if !v.frozen {
		a.frozen = time.Time{}
		if now.Sub(a.asked) >= v.delay {
			a.answered, a.asked = now, now
		}
	} else if a.frozen.IsZero() {
		a.frozen = now
	}
	for _, t := range []struct {
		since time.Time
		into  *time.Duration
	}{{a.answered, &e.Answered}, {a.asked, &e.Unanswered}, {a.frozen, &e.Frozen}, {a.frozen, &e.Idle}} {
		if !t.since.IsZero() {
			*t.into = max(now.Sub(t.since), 1)
		}
	}
	return cluster.PostmasterRunning, e
}

// next chooses the next step and starts it. An irreversible step starts only after the leader has confirmed
// the cluster state.
func (a *agent) next() {
	if a.task != nil || !a.v.powered {
		return
	}
	if !a.v.up && a.m.sim.harmless.affects(a.m.host, noDescriptors) { // The agent can run no program.
		return
	}
	step := plan.Next(a.view())
	if step.Action == plan.ActionNone || step.Action == plan.ActionStartPrimary && a.compare().Pending {
		return
	}
	// The real agent sees no cluster state until its member has caught up. The model tries the other steps on an old one too.
	if step.Action == plan.ActionSwitchVersion && a.m.holder.End().IsZero() {
		return
	}
	t := &task{step: step, asking: true}
	a.task = t
	begin := func() {
		t.asking = false
		a.m.sim.trace("%s: agent: %s", a.m.name, step)
		a.m.sim.truth.count["agent: "+step.Action.String()]++
		a.m.sim.assertStep(a, step)
		a.begin(t)
	}
	if !step.Action.Irreversible() || a.m.sim.mutant == promoteWithoutConfirm {
		begin()
		return
	}
	asked := a.m.clock()
	a.m.in(a.m.sim.timers.Confirmation(), func() {
		if t.asking {
			a.drop(t)
		}
	})
	a.m.confirmed(func() {
		if !t.asking || a.task != t {
			return
		}
		again := plan.Next(a.view())
		if again.Action != step.Action || again.For != step.For || a.m.clock().Sub(asked) >= a.m.sim.timers.Confirmation() {
			a.drop(t)
			return
		}
		begin()
	})
}

// confirmed calls f after the leader has confirmed its leadership and this member has applied the leader's
// cluster state.
func (m *member) confirmed(f func()) {
	id, run := m.raft.id, m.run
	m.send(m.raft.leader, func(leader *member) {
		leader.confirm(func(epoch uint64) {
			leader.send(id, func(m *member) {
				var wait func()
				wait = func() {
					if m.state.Epoch < epoch {
						m.in(5*time.Millisecond, wait)
						return
					}
					f()
				}
				if m.run == run {
					wait()
				}
			})
		})
	})
}

func (a *agent) drop(t *task) {
	t.ended, t.asking = true, false
	if a.task == t {
		a.task = nil
	}
}

// end records the result of a step and inspects the server again.
func (a *agent) end(t *task, err string, final bool) {
	if t.ended || a.task != t {
		return
	}
	a.drop(t)
	if t.step.Restart != 0 {
		a.restart = cluster.RestartResult{Request: t.step.Restart, Failed: err}
	}
	if err == "" && t.step.Action != plan.ActionCheckpoint {
		delete(a.tried, t.step.Action)
	} else {
		now := a.m.clock()
		a.tried[t.step.Action] = plan.Attempt{For: t.step.For, Err: err, Count: 1, Final: final, Again: now.Add(retryAfter)}
	}
	a.inspect()
}

// begin starts a step on the server. If the agent crashes, the rest of the step is lost, but the server
// completes any command that it has already received.
func (a *agent) begin(t *task) {
	v := a.v
	done := a.m.guard(func() { a.end(t, "", false) })
	a.m.in(stepTimeout, func() { a.end(t, "timeout", false) })
	start := func() {
		v.start(func(ok bool) {
			if ok {
				done()
			}
		})
	}
	switch t.step.Action {
	case plan.ActionStartPrimary:
		v.signal = false
		if v.launchTakes == 0 {
			start()
		} else {
			a.m.in(v.launchTakes, start)
		}
	case plan.ActionExamine:
		a.examine(t.step)
		done()
	case plan.ActionStartStandby:
		v.signal = true
		if t.step.Source != "" {
			v.source = t.step.Source
		}
		start()
	case plan.ActionRestartPrimary:
		v.shutDown(a.m.guard(func() {
			v.signal = false
			start()
		}))
	case plan.ActionRestartStandby:
		v.shutDown(start)
	case plan.ActionStopClean:
		v.shutDown(done)
	case plan.ActionStopHard:
		a.stopHard(done)
	case plan.ActionKill:
		v.crash()
		v.signal = true
		done()
	case plan.ActionCheckpoint:
		a.m.in(10*time.Millisecond, func() { a.end(t, "", true) })
	case plan.ActionDetach:
		a.reload("", done)
	case plan.ActionFollow:
		a.reload(t.step.Source, done)
	case plan.ActionPromote:
		v.newest = max(v.newest, a.m.state.Timeline) // the agent writes the timeline's history file
		if o := a.m.state.Operation; o != nil && o.Chosen != nil {
			v.setNames(a.mutateNames(o.Chosen.Setting(a.m.state.Guarantee)))
		}
		if o := a.m.state.Operation; o != nil && o.Slots != nil {
			v.awaitStandbys(o.Slots.Standbys)
		}
		v.promote(a.m.name, done)
	case plan.ActionRewind:
		a.stopHard(a.m.guard(func() { a.rewind(t) }))
	case plan.ActionRebuild:
		a.rebuild(t)
	case plan.ActionConvert:
		a.convert(t)
	case plan.ActionUndoConvert:
		a.undoConvert(t)
		done()
	case plan.ActionSwitchVersion:
		if t.step.Back {
			a.switchBack(t.step)
		} else {
			a.switchVersion()
		}
		done()
	case plan.ActionFence:
		a.files.Fenced = true
		a.stopHard(a.m.guard(func() {
			v.source = ""
			start()
		}))
	case plan.ActionCleanUp:
		a.files.Marker, a.files.InPlace, a.files.Fenced, a.files.Left = false, false, false, false
		done()
	case plan.ActionNone, plan.ActionEndSenders: // a simulated shutdown never needs its WAL senders terminated
	}
}

// reload changes the server's primary_conninfo to source, and calls done after the WAL receiver has exited.
func (a *agent) reload(source string, done func()) {
	v := a.v
	v.guard(func() {
		v.source = source
		v.in(a.m.sim.between(5*time.Millisecond, 50*time.Millisecond), func() {
			if v.source == source {
				v.dropReceiver()
				done()
			}
		})
	})()
}

// stopHard shuts the server down, and kills it if that takes too long. It then sets standby.signal, so that
// the server next starts as a standby.
func (a *agent) stopHard(done func()) {
	v := a.v
	stopped := func() {
		v.signal = true
		done()
	}
	if !v.up {
		stopped()
		return
	}
	run := v.run
	v.shutDown(a.m.guard(stopped))
	a.m.in(a.m.sim.between(300*time.Millisecond, time.Second), func() {
		if v.up && v.run == run {
			v.crash()
			stopped()
		}
	})
}

// rebuild models pg_basebackup into a new directory, which then replaces the old data directory.
func (a *agent) rebuild(t *task) {
	v, s := a.v, a.m.sim
	from := s.server(t.step.Source)
	recovery := t.step.Recovery
	a.reach(t, from, func() {
		a.m.in(s.between(rebuildTakes/4, rebuildTakes), func() {
			a.reach(t, from, func() {
				a.stopHard(a.m.guard(func() {
					v.copyFrom(from)
					v.signal, v.wasPrimary, v.clean, v.backup, v.source = true, false, false, true, from.name
					if b := a.m.state.Backend(v.name); b != nil && b.Recovery != nil {
						recovery = b.Recovery.ID
					}
					a.files = plan.Files{Left: true, Rebuilt: recovery, Upgrade: a.files.Upgrade}
					v.start(func(ok bool) {
						if ok {
							a.m.guard(func() { a.end(t, "", false) })()
						}
					})
				}))
			})
		})
	})
}

// reach calls f if from is a running primary that this host can reach. Otherwise it ends the task with an
// error.
func (a *agent) reach(t *task, from *server, f func()) {
	n := &a.m.sim.net
	if from == nil || !from.writable() || !n.reaches(a.m.host, from.host) || !n.reaches(from.host, a.m.host) {
		a.end(t, "the source cannot be reached", false)
		return
	}
	f()
}
