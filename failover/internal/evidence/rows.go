package evidence

import (
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Find returns the finding of the first row of the table in docs/failover-details.md that matches the evidence. A server
// that is both slow and blocked counts as blocked.
func (e *Server) Find() Finding {
	var f Finding
	for _, row := range []func(*Server) Finding{
		shutDown, noProcess, refusedByTwo, hostLost, hostOff, postmasterStopped, cutOff, admitsNoMember, unansweredProbe, unansweredLogin,
	} {
		if f = row(e); f.Verdict != Alive {
			break
		}
	}
	if b := blocked(e); b.Verdict != Alive && !f.Down() {
		return b
	}
	return f
}

// shutDown returns Dead for a server once it has written its shutdown checkpoint. It accepts no more
// writes, even though its postmaster has not exited yet.
func shutDown(e *Server) Finding {
	if !e.Local.StoppedCleanly() || e.Local.Postmaster != cluster.PostmasterStopping {
		return Finding{}
	}
	return Finding{Verdict: Dead, Cause: &cause.Cause{Code: cause.ShutDown}}
}

// noProcess returns Dead for a server if its agent sees no postmaster and the members' probes confirm
// that the server is gone.
func noProcess(e *Server) Finding {
	if !e.postmasterGone() {
		return Finding{}
	}
	refused := e.members(func(l *View) bool { return l.Refused })
	newer := e.members(func(l *View) bool { return l.Answers && l.ProbeAge < e.InspectionAge })
	if e.Local.Postmaster == cluster.PostmasterKilled {
		// Ignore probes that succeeded after the inspection. They could mean that the agent cannot see the
		// server's processes, but this agent saw the postmaster before it died.
		newer = nil
	}
	probesConfirm := len(refused) > 0 || e.allFailed()
	if len(newer) > 0 || !probesConfirm {
		return Finding{}
	}
	code := cause.NoProcess
	if e.Local.Server != cluster.ServerStopped && e.Local.Server != cluster.ServerMissing {
		code = cause.PostmasterExited
	}
	return Finding{Verdict: Dead, Cause: &cause.Cause{Code: code, Errors: e.errors()}}
}

// postmasterGone reports whether the agent is reporting and has found no postmaster.
func (e *Server) postmasterGone() bool {
	l := e.Local
	switch {
	case l == nil:
		return false
	case l.Postmaster == cluster.PostmasterKilled:
		return true
	}
	return l.Postmaster == cluster.PostmasterGone && !l.ServerIs(cluster.ServerBusy, cluster.ServerUnknown)
}

// refusedByTwo returns Dead for a server if a majority gets no response and its host refuses
// connections. At least two members must have been refused, unless some member's probes have failed more than
// health.retries times in a row.
//
// It gives no verdict while the server is shutting down, or if the agent has seen it running since the first
// refusal. It also waits for the agent to report how the server stopped, because a server that was shut down
// cleanly gets time to restart.
func refusedByTwo(e *Server) Finding {
	if e.AgentNotSeenYet {
		return Finding{}
	}
	refused := e.members(func(l *View) bool { return l.Refused })
	confirmed := len(refused) >= 2 || e.failures() > e.Retries
	if len(refused) == 0 || !e.majority(len(e.failed())) || !confirmed {
		return Finding{}
	}
	if e.Local != nil {
		first := e.firstRefusal()
		switch e.Local.Postmaster {
		case cluster.PostmasterStopping:
			return Finding{}
		case cluster.PostmasterRunning:
			if e.InspectionAge < first || first < e.Timers.StopReport() {
				return Finding{}
			}
		case cluster.PostmasterGone, cluster.PostmasterKilled, cluster.PostmasterUnknown:
		}
	}
	return Finding{Verdict: Dead, Cause: &cause.Cause{Code: cause.Refused, Members: refused, Errors: e.errors()}}
}

// hostLost returns Lost for a server if its host acknowledges no TCP packets from a majority of the
// voters, and no member or standby has heard from the server meanwhile. If a member runs on that host, it
// must have stopped reporting too, and the cluster must have at least three voters.
func hostLost(e *Server) Finding {
	memberGivenUp := e.AgentSilent != 0 && e.AgentSilent >= e.Timers.GiveUp()
	memberLostToo := memberGivenUp && e.Voters >= 3
	if e.Agent != "" && !memberLostToo {
		return Finding{}
	}
	// A member that was gone long before confirms nothing about the length of this silence.
	longGone := e.Timers.GiveUp() > 0 && e.AgentSilent >= e.Timers.GiveUp()+timing.ReturnMargin
	wait := e.Timers.HostLost(e.Agent != "" && !longGone)
	cut := e.members(func(l *View) bool { return l.Unacknowledged >= wait })
	if !e.majority(len(cut)) || e.answeredWithin(wait) || e.SinceWALMessage < wait {
		return Finding{}
	}
	if e.Agent != "" {
		return Finding{Verdict: Lost, Cause: &cause.Cause{Code: cause.HostAndMemberLost, Members: cut, Member: e.Agent}}
	}
	return Finding{Verdict: Lost, Cause: &cause.Cause{Code: cause.HostLost, Members: cut}}
}

// hostOff returns Lost for a server that responds to no member after a takeover has continued without
// its host. The takeover replaces the evidence of a majority.
func hostOff(e *Server) Finding {
	respondsToNone := len(e.Views) != 0 && e.allFailed() && !e.answeredWithin(e.Timers.HostLost(true))
	if !e.LeftBehind || !respondsToNone {
		return Finding{}
	}
	return Finding{Verdict: Lost, Cause: &cause.Cause{Code: cause.LeftBehind, Member: e.Agent}}
}

// postmasterStopped returns Hung for a server if a signal such as SIGSTOP has suspended its postmaster
// for hung_after. No login can succeed, even if existing sessions still work.
func postmasterStopped(e *Server) Finding {
	if e.Local == nil || e.Local.Processes == nil || min(e.Local.Processes.Frozen, e.Awake) < e.Timers.HungAfter() {
		return Finding{}
	}
	return Finding{Verdict: Hung, Cause: &cause.Cause{Code: cause.Suspended, Duration: round(e.Local.Processes.Frozen)}}
}

// cutOff returns Dead for a server if it is running but a majority cannot connect to it, for example
// because of a firewall or a change of listen_addresses.
func cutOff(e *Server) Finding {
	wait := e.Timers.HungAfter()
	cut := e.CutOff(wait, e.Timers.Tolerating(wait))
	if !e.majority(len(cut)) || e.answeredWithin(wait) {
		return Finding{}
	}
	return Finding{Verdict: Dead, Cause: &cause.Cause{Code: cause.CutOff, Members: cut, Errors: e.errors()}}
}

// admitsNoMember keeps Dead for a primary that another row has declared down, and that has returned with rules or
// roles that reject the members. The rejection alone is no evidence, so it does not apply to a primary that is up.
func admitsNoMember(e *Server) Finding {
	rejected := e.members(func(l *View) bool { return l.Rejected })
	admitted := e.members(func(l *View) bool { return l.Admitted })
	// The agent may be about to put the members' lines back.
	hadTime := e.Local == nil || e.hasRunFor(e.Timers.HungAfter())
	if !e.AwaitsReplacement || len(admitted) > 0 || !e.majority(len(rejected)) || !hadTime {
		return Finding{}
	}
	return Finding{Verdict: Dead, Cause: &cause.Cause{Code: cause.AdmitsNoMember, Members: rejected}}
}

// unansweredProbe judges a server that has stopped responding to all members. It decides whether the server
// is hung or merely slow.
func unansweredProbe(e *Server) Finding {
	silence := e.silence()
	answers := func(after time.Duration) bool {
		return silence < after || !e.majority(len(e.failed()))
	}
	unresponsive := func(v Verdict, code cause.Code) Finding {
		return Finding{Verdict: v, Cause: &cause.Cause{Code: code, Duration: round(silence), Member: e.Agent}}
	}
	l := e.Local
	switch {
	case l != nil && l.Postmaster == cluster.PostmasterStopping:
		return Finding{}
	case l != nil && l.Processes != nil:
		if answers(e.Timers.HungAfter()) {
			return Finding{}
		}
		// A healthy process wakes up as soon as it receives a query, so one that stays idle is hung.
		if min(l.Processes.Idle, e.Awake) >= e.Timers.HungAfter() {
			return unresponsive(Hung, cause.HungIdle)
		}
		return unresponsive(Slow, cause.SlowBusy)
	case l != nil && l.Postmaster == cluster.PostmasterUnknown && l.Server != cluster.ServerUnknown:
		// A read of the data directory hangs, so the agent cannot tell what the processes are doing. An agent whose
		// inspection has failed, for example for lack of file descriptors, is treated as absent.
		if answers(e.Timers.HungAfter()) || e.failures() <= e.Retries {
			return Finding{}
		}
		return unresponsive(Hung, cause.Hung)
	case e.hostFrozen(silence):
		return unresponsive(Hung, cause.HostFrozen)
	case !answers(e.Timers.HungWithoutAgent()):
		return unresponsive(Hung, cause.HungWithoutAgent)
	case !answers(e.Timers.HungAfter()):
		return unresponsive(Slow, cause.Slow)
	}
	return Finding{}
}

// hostFrozen reports whether the server's host is frozen: its kernel acknowledges the TCP packets of a
// majority, but the server does not respond. The member on that host must be silent too. If the server is the
// primary, its standbys must have stopped receiving messages from it.
func (e *Server) hostFrozen(silence time.Duration) bool {
	wait := e.Timers.HostFrozen()
	kernels := e.members(func(l *View) bool { return l.Unanswered >= e.Timers.HungAfter() && l.Unacknowledged == 0 })
	// A primary must also have stopped sending to its standbys. If they still hear from it, the server may
	// just be slow while the pgproxy on its host has died.
	stoppedSending := e.SinceWALMessage != Forever && e.SinceWALMessage-e.SinceStandbyResponse >= e.Timers.HungAfter()
	if e.Primary && !stoppedSending {
		return false
	}
	memberSilent := e.AgentSilent >= e.Timers.Tolerating(e.Timers.HungAfter())
	return silence >= wait && memberSilent && e.majority(len(kernels))
}

// unansweredLogin judges a server whose existing sessions work but whose new logins get no response. A server
// without an agent eventually counts as hung. A server with an agent counts only as slow, because the cause
// is then load or a lock.
func unansweredLogin(e *Server) Finding {
	waits := func(after time.Duration) []string {
		return e.members(func(l *View) bool { return l.NoLogin >= after })
	}
	if e.Local != nil && e.Local.Postmaster == cluster.PostmasterStopping {
		return Finding{}
	}
	if who := waits(e.Timers.HungWithoutAgent()); e.Agent == "" && len(who) >= min(2, e.Voters) {
		return Finding{Verdict: Hung, Cause: &cause.Cause{Code: cause.NoLoginsWithoutAgent, Members: who}}
	}
	if who := waits(e.Timers.HungAfter()); len(who) > 0 {
		return Finding{Verdict: Slow, Cause: &cause.Cause{Code: cause.NoLogins, Members: who}}
	}
	return Finding{}
}

// blocked judges a server that the network has kept a majority from using, although it answers their probes. That same
// majority must be able to use another server, so that a fault of all hosts moves nothing. A standby is then Dead.
func blocked(e *Server) Finding {
	why := &cause.Cause{Code: cause.NoNewConnections}
	var lasted []time.Duration
	users := map[string]int{}
	for i := range e.Views {
		v := &e.Views[i]
		if !e.blamesServer(v) {
			continue
		}
		why.Members, lasted = append(why.Members, v.Member), append(lasted, v.Blockage.For)
		if v.Blockage.Of == cluster.LargePackets {
			why.Code = cause.NoLargePackets
		}
		for _, other := range v.Usable {
			users[other]++
		}
	}
	switch {
	case !slices.ContainsFunc(slices.Collect(maps.Values(users)), e.majority):
		return Finding{}
	case !e.LastPrimary:
		return Finding{Verdict: Dead, Cause: why}
	}
	return Finding{Verdict: Blocked, Cause: why, For: slices.Min(lasted)}
}

// blamesServer reports whether a member has a lasting blockage that neither its own host nor the server's load explains.
func (e *Server) blamesServer(v *View) bool {
	explained := v.Blockage.Of == cluster.LocalPorts || v.Blockage.Of == cluster.SilentConnection && e.mayOverflow()
	return v.Member != e.Agent && v.Blockage.Lasted(e.Timers.Blocked()) && !explained
}

// mayOverflow reports whether the server may be dropping new connections because it is too busy to accept them. The
// member on its host would then have trouble too.
func (e *Server) mayOverflow() bool {
	return e.Agent == "" || slices.ContainsFunc(e.Views, func(v View) bool {
		return v.Member == e.Agent && (v.NoLogin > 0 || v.Blockage.Of == cluster.SilentConnection)
	})
}
