package cluster

import "testing"

// streamingStandbys returns the reports of h2 and h3 on the timeline of newApplyRule, after edit has changed that of h2.
func streamingStandbys(edit func(h2 *Local)) Reports {
	all := Reports{}
	for _, name := range []string{"h2", "h3"} {
		all[name] = Reported{Report: Report{Local: &Local{Backend: name, Server: ServerStandby, SystemID: 7, Timeline: 3, End: 100}}}
	}
	edit(all["h2"].Local)
	return all
}

func TestRecoveringPrimary(t *testing.T) {
	reported := func(l *Local) applyRule {
		return newApplyRule(t, func(s *State) any { return Reports{"h1": {Report: Report{Local: l}}}.RecoveringPrimary(s) != nil })
	}
	recovery := Work{Kind: WorkCrashRecovery}
	recovering := reported(&Local{Backend: "h1", Server: ServerStarting, Work: recovery})
	recovering.gives("the primary replays its WAL", true)
	recovering.gives("a failover has begun", false, cmdFailover())
	reported(nil).gives("its agent has not reported", false)
	reported(&Local{Backend: "h1", Server: ServerStarting}).gives("it starts after a clean shutdown", false)
	reported(&Local{Backend: "h1", Server: ServerStopped, Work: recovery}).gives("it has stopped again", false)
	reported(&Local{Backend: "h9", Server: ServerStarting, Work: recovery}).gives("the report is on another backend", false)
}

func TestMayInterruptRecovery(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.MayInterruptRecovery() })
	r.gives("streaming replication", true)
	r.onDisk().gives("a DRBD disk", false)
	r.at(Release120).gives("release 1.2.0", false)
}

func TestRunningStandby(t *testing.T) {
	reported := func(edit func(*Local)) applyRule {
		return newApplyRule(t, func(s *State) any { return streamingStandbys(edit).RunningStandby(s, "h2") != nil })
	}
	reported(func(*Local) {}).gives("the standby streams", true)
	reported(func(l *Local) { l.Server = ServerStopped }).gives("it is stopped", false)
	reported(func(l *Local) { l.Marker = true }).gives("its rewind is unfinished", false)
	reported(func(l *Local) { l.Timeline = 2 }).gives("it has passed the fork on an old timeline", false)
}

func TestHaveAllCommits(t *testing.T) {
	stopped := streamingStandbys(func(l *Local) { l.Server = ServerStopped })
	r := newApplyRule(t, func(s *State) any { return stopped.HaveAllCommits(s) })
	inForce, down := Command{Kind: KindInForce}, cmdStatus("h1", StatusDown)
	r.gives("replication is asynchronous", false)
	r.gives("the stopped standby may have confirmed a commit alone", false, cmdChoose(SyncAny, 1, "h2", "h3"), inForce)
	r.gives("the choice of the running standby is not in effect", false, cmdChoose(SyncFirst, 1, "h3"))
	r.gives("a record without a method proves nothing", false, Command{Kind: KindSync, Sync: Sync{Num: 1, Standbys: []string{"h3"}}})

	r = r.after(cmdChoose(SyncFirst, 1, "h3"), inForce)
	weak := cmdProblem("h1", ProblemDurability)
	r.gives("the running standby has confirmed every commit", true, down)
	r.gives("the primary has been removed", false, r.reconfigure(func(all []Spec) []Spec { return all[1:] }))
	r.gives("a setting of the primary weakens commits", false, weak)
	r.gives("it did so until the primary failed", false, weak, down)
	r.gives("the primary has returned without that setting", true, weak, down, cmdStatus("h1", StatusUp))
	r.gives("only a standby has that setting", true, cmdProblem("h2", ProblemDurability))
	r.gives("the primary has an unrelated problem", true, cmdProblem("h1", ProblemSlow))
}

// TestSlotsLostBy gives a copy of the only slot to h3, and none to h2.
func TestSlotsLostBy(t *testing.T) {
	failover := func(to string, edit func(h2 *Local)) applyRule {
		all := streamingStandbys(edit)
		all["h3"].Local.Logical = &LogicalReport{Slots: []SlotState{{Name: "a", Synced: true}}}
		return newApplyRule(t, func(s *State) any { return len(all.SlotsLostBy(s, all[to].Local)) }).
			after(Command{Kind: KindLogical, Logical: &Logical{Slots: []LogicalSlot{{Name: "a", Protected: true, Held: true}}, Holders: []string{"h3"}}})
	}
	equal, ahead := func(*Local) {}, func(l *Local) { l.End++ }
	failover("h2", equal).gives("the standby without the copy is promoted", 1)
	failover("h3", equal).gives("the standby with the copy is promoted", 0)
	failover("h3", ahead).gives("the other standby has more WAL", 1)
	failover("h3", ahead).gives("it is detached", 0, cmdFor(KindDetach, "h2"))
	failover("h3", ahead).with(func(s *State) { s.Backend("h2").Preference.Rank = -DefaultPriority }).gives("it has priority 0", 0)
}
