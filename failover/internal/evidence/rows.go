package failover

import (
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// verdict is the conclusion drawn from the evidence about a backend.
type verdict uint8

const (
	verdictAlive verdict = iota // there is no evidence of a failure
	verdictSlow                 // the server works but responds slowly; this never causes a failover
	verdictDead                 // the server is not running, or members cannot connect to it
	verdictLost                 // the server's host is unreachable
	verdictHung                 // the server is running but makes no progress
)

// finding is a verdict on a backend together with the evidence and the rule that led to it. The rules are the
// rows of the table in docs/failover-details.md, S4.
type finding struct {
	verdict verdict
	cause   *cause.Cause
}

// down reports whether the verdict allows the server to be replaced.
func (f finding) down() bool {
	return f.verdict == verdictDead || f.verdict == verdictLost || f.verdict == verdictHung
}

// forever is the age of an event that has never occurred.
const forever = time.Duration(math.MaxInt64)

// evidence holds everything that is known about a backend, with times given as ages on the leader's clock.
// Missing information never counts against the backend. It only makes the leader wait longer.
type evidence struct {
	voters          int          // total number of voters, including those that do not report
	views           []memberView // one view for each voter that reports
	timers          timing.Timers
	retries         int
	sinceWALMessage time.Duration // time since a standby last received a message from the backend; forever if unknown
	// sinceStandbyResponse is the longest time for which any standby has not responded to a probe. Such a
	// standby may have received WAL during that time without the leader knowing.
	sinceStandbyResponse time.Duration
	primary              bool
	// awaitsReplacement is true for a lost primary that is marked down, while a standby admits the members.
	awaitsReplacement bool

	agent           string        // name of the member on the backend's host; empty if there is none
	agentSilent     time.Duration // time since the agent's last report; 0 if it is reachable or not a voter
	leftBehind      bool          // a takeover has continued without the agent's member, which has not returned
	agentNotSeenYet bool          // the leader is so new that the agent may not have reported to it yet
	awake           time.Duration // time since the agent may last have been paused
	local           *cluster.Local
	inspectionAge   time.Duration // time since the agent's last inspection
	runningFor      time.Duration // how long the agent has been reporting a running postmaster to this leader
}

// memberView is one voter's evidence about a backend.
type memberView struct {
	member string

	answers  bool          // the last probe got a response
	refused  bool          // the host refused the connection
	admitted bool          // the last probe ran its query
	rejected bool          // the server runs, but the last probe's login was rejected, or the certificate failed verification
	probeAge time.Duration // time since the last probe
	failures int           // number of consecutive failed probes
	err      string

	sinceResponse  time.Duration // time since the last response; forever if there has been none
	unanswered     time.Duration // time for which probes have had no response (see cluster.Evidence.Unanswered)
	unacknowledged time.Duration // time for which the host has not acknowledged TCP packets; 0 if it has
	noLogin        time.Duration // age of the login to which no server process has responded; 0 if there is none
}

// find checks the evidence against the failure conditions in order, and returns the finding of the first one
// that holds. The conditions are the rows of the table in docs/failover-details.md, S4.
func (e *evidence) find() finding {
	for _, row := range []func(*evidence) finding{
		shutDown, noProcess, refusedByTwo, hostLost, hostOff, postmasterStopped, cutOff, admitsNoMember, unansweredProbe, unansweredLogin,
	} {
		if f := row(e); f.verdict != verdictAlive {
			return f
		}
	}
	return finding{}
}

// shutDown returns verdictDead for a server once it has written its shutdown checkpoint. It accepts no more
// writes, even though its postmaster has not exited yet.
func shutDown(e *evidence) finding {
	if !e.local.StoppedCleanly() || e.local.Postmaster != cluster.PostmasterStopping {
		return finding{}
	}
	return finding{verdictDead, &cause.Cause{Code: cause.ShutDown}}
}

// noProcess returns verdictDead for a server if its agent sees no postmaster and the members' probes confirm
// that the server is gone.
func noProcess(e *evidence) finding {
	if !e.postmasterGone() {
		return finding{}
	}
	refused := e.members(func(l *memberView) bool { return l.refused })
	newer := e.members(func(l *memberView) bool { return l.answers && l.probeAge < e.inspectionAge })
	if e.local.Postmaster == cluster.PostmasterKilled {
		// Ignore probes that succeeded after the inspection. They could mean that the agent cannot see the
		// server's processes, but this agent saw the postmaster before it died.
		newer = nil
	}
	probesConfirm := len(refused) > 0 || e.allFailed()
	if len(newer) > 0 || !probesConfirm {
		return finding{}
	}
	code := cause.NoProcess
	if e.local.Server != cluster.ServerStopped && e.local.Server != cluster.ServerMissing {
		code = cause.PostmasterExited
	}
	return finding{verdictDead, &cause.Cause{Code: code, Errors: e.errors()}}
}

// postmasterGone reports whether the agent is reporting and has found no postmaster.
func (e *evidence) postmasterGone() bool {
	l := e.local
	switch {
	case l == nil:
		return false
	case l.Postmaster == cluster.PostmasterKilled:
		return true
	}
	return l.Postmaster == cluster.PostmasterGone && !l.ServerIs(cluster.ServerBusy, cluster.ServerUnknown)
}

// refusedByTwo returns verdictDead for a server if a majority gets no response and its host refuses
// connections. At least two members must have been refused, unless some member's probes have failed more than
// health.retries times in a row.
//
// It gives no verdict while the server is shutting down, or if the agent has seen it running since the first
// refusal. It also waits for the agent to report how the server stopped, because a server that was shut down
// cleanly gets time to restart.
func refusedByTwo(e *evidence) finding {
	if e.agentNotSeenYet {
		return finding{}
	}
	refused := e.members(func(l *memberView) bool { return l.refused })
	confirmed := len(refused) >= 2 || e.failures() > e.retries
	if len(refused) == 0 || !e.majority(len(e.failed())) || !confirmed {
		return finding{}
	}
	if e.local != nil {
		first := e.firstRefusal()
		switch e.local.Postmaster {
		case cluster.PostmasterStopping:
			return finding{}
		case cluster.PostmasterRunning:
			if e.inspectionAge < first || first < e.timers.StopReport() {
				return finding{}
			}
		case cluster.PostmasterGone, cluster.PostmasterKilled, cluster.PostmasterUnknown:
		}
	}
	return finding{verdictDead, &cause.Cause{Code: cause.Refused, Members: refused, Errors: e.errors()}}
}

// hostLost returns verdictLost for a server if its host acknowledges no TCP packets from a majority of the
// voters, and no member or standby has heard from the server meanwhile. If a member runs on that host, it
// must have stopped reporting too, and the cluster must have at least three voters.
func hostLost(e *evidence) finding {
	memberGivenUp := e.agentSilent != 0 && e.agentSilent >= e.timers.GiveUp()
	memberLostToo := memberGivenUp && e.voters >= 3
	if e.agent != "" && !memberLostToo {
		return finding{}
	}
	// A member that was gone long before confirms nothing about the length of this silence.
	longGone := e.timers.GiveUp() > 0 && e.agentSilent >= e.timers.GiveUp()+timing.ReturnMargin
	wait := e.timers.HostLost(e.agent != "" && !longGone)
	cut := e.members(func(l *memberView) bool { return l.unacknowledged >= wait })
	if !e.majority(len(cut)) || e.answeredWithin(wait) || e.sinceWALMessage < wait {
		return finding{}
	}
	if e.agent != "" {
		return finding{verdictLost, &cause.Cause{Code: cause.HostAndMemberLost, Members: cut, Member: e.agent}}
	}
	return finding{verdictLost, &cause.Cause{Code: cause.HostLost, Members: cut}}
}

// postmasterStopped returns verdictHung for a server if a signal such as SIGSTOP has suspended its postmaster
// for hung_after. No login can succeed, even if existing sessions still work.
func postmasterStopped(e *evidence) finding {
	if e.local == nil || e.local.Processes == nil || min(e.local.Processes.Frozen, e.awake) < e.timers.HungAfter() {
		return finding{}
	}
	return finding{verdictHung, &cause.Cause{Code: cause.Suspended, Duration: round(e.local.Processes.Frozen)}}
}

// cutOff returns verdictDead for a server if it is running but a majority cannot connect to it, for example
// because of a firewall or a change of listen_addresses.
func cutOff(e *evidence) finding {
	wait := e.timers.HungAfter()
	cut := e.members(func(l *memberView) bool {
		blocked := e.refusesWhileRunning(l, wait) || l.unacknowledged >= e.timers.Tolerating(wait)
		return !l.answers && blocked
	})
	if !e.majority(len(cut)) || e.answeredWithin(wait) || !e.hasRunFor(wait) {
		return finding{} // a server that has just started may not have been probed yet
	}
	return finding{verdictDead, &cause.Cause{Code: cause.CutOff, Members: cut, Errors: e.errors()}}
}

// admitsNoMember keeps verdictDead for a primary that another row has declared down, and that has returned with rules or
// roles that reject the members. The rejection alone is no evidence, so it does not apply to a primary that is up.
func admitsNoMember(e *evidence) finding {
	rejected := e.members(func(l *memberView) bool { return l.rejected })
	admitted := e.members(func(l *memberView) bool { return l.admitted })
	// The agent may be about to put the members' lines back.
	hadTime := e.local == nil || e.hasRunFor(e.timers.HungAfter())
	if !e.awaitsReplacement || len(admitted) > 0 || !e.majority(len(rejected)) || !hadTime {
		return finding{}
	}
	return finding{verdictDead, &cause.Cause{Code: cause.AdmitsNoMember, Members: rejected}}
}

// unansweredProbe judges a server that has stopped responding to all members. It decides whether the server
// is hung or merely slow.
func unansweredProbe(e *evidence) finding {
	silence := e.silence()
	answers := func(after time.Duration) bool {
		return silence < after || !e.majority(len(e.failed()))
	}
	unresponsive := func(v verdict, code cause.Code) finding {
		return finding{v, &cause.Cause{Code: code, Duration: round(silence), Member: e.agent}}
	}
	l := e.local
	switch {
	case l != nil && l.Postmaster == cluster.PostmasterStopping:
		return finding{}
	case l != nil && l.Processes != nil:
		if answers(e.timers.HungAfter()) {
			return finding{}
		}
		// A healthy process wakes up as soon as it receives a query, so one that stays idle is hung.
		if min(l.Processes.Idle, e.awake) >= e.timers.HungAfter() {
			return unresponsive(verdictHung, cause.HungIdle)
		}
		return unresponsive(verdictSlow, cause.SlowBusy)
	case l != nil && l.Postmaster == cluster.PostmasterUnknown && l.Server != cluster.ServerUnknown:
		// A read of the data directory hangs, so the agent cannot tell what the processes are doing. An agent whose
		// inspection has failed, for example for lack of file descriptors, is treated as absent.
		if answers(e.timers.HungAfter()) || e.failures() <= e.retries {
			return finding{}
		}
		return unresponsive(verdictHung, cause.Hung)
	case e.hostFrozen(silence):
		return unresponsive(verdictHung, cause.HostFrozen)
	case !answers(e.timers.HungWithoutAgent()):
		return unresponsive(verdictHung, cause.HungWithoutAgent)
	case !answers(e.timers.HungAfter()):
		return unresponsive(verdictSlow, cause.Slow)
	}
	return finding{}
}

// hostFrozen reports whether the server's host is frozen: its kernel acknowledges the TCP packets of a
// majority, but the server does not respond. The member on that host must be silent too. If the server is the
// primary, its standbys must have stopped receiving messages from it.
func (e *evidence) hostFrozen(silence time.Duration) bool {
	wait := e.timers.HostFrozen()
	kernels := e.members(func(l *memberView) bool { return l.unanswered >= e.timers.HungAfter() && l.unacknowledged == 0 })
	// A primary must also have stopped sending to its standbys. If they still hear from it, the server may
	// just be slow while the pgproxy on its host has died.
	stoppedSending := e.sinceWALMessage != forever && e.sinceWALMessage-e.sinceStandbyResponse >= e.timers.HungAfter()
	if e.primary && !stoppedSending {
		return false
	}
	memberSilent := e.agentSilent >= e.timers.Tolerating(e.timers.HungAfter())
	return silence >= wait && memberSilent && e.majority(len(kernels))
}

// unansweredLogin judges a server whose existing sessions work but whose new logins get no response. A server
// without an agent eventually counts as hung. A server with an agent counts only as slow, because the cause
// is then load or a lock.
func unansweredLogin(e *evidence) finding {
	waits := func(after time.Duration) []string {
		return e.members(func(l *memberView) bool { return l.noLogin >= after })
	}
	if e.local != nil && e.local.Postmaster == cluster.PostmasterStopping {
		return finding{}
	}
	if who := waits(e.timers.HungWithoutAgent()); e.agent == "" && len(who) >= min(2, e.voters) {
		return finding{verdictHung, &cause.Cause{Code: cause.NoLoginsWithoutAgent, Members: who}}
	}
	if who := waits(e.timers.HungAfter()); len(who) > 0 {
		return finding{verdictSlow, &cause.Cause{Code: cause.NoLogins, Members: who}}
	}
	return finding{}
}

// silence returns how long the server has not responded to any member or to its agent. The time counts only
// from the oldest unanswered query or connection attempt, because a server that is not queried has no reason
// to respond.
func (e *evidence) silence() time.Duration {
	asked, answered := time.Duration(0), forever
	for i := range e.views {
		asked, answered = max(asked, e.views[i].unanswered), min(answered, e.views[i].sinceResponse)
	}
	if e.local != nil && e.local.Processes != nil {
		p := e.local.Processes
		asked = max(asked, p.Unanswered)
		if p.Answered > 0 {
			answered = min(answered, p.Answered)
		}
	}
	return min(asked, answered)
}

func (e *evidence) majority(n int) bool { return n >= e.voters/2+1 }

// answeredWithin reports whether any member has received a response within the last d.
func (e *evidence) answeredWithin(d time.Duration) bool {
	return slices.ContainsFunc(e.views, func(l memberView) bool { return l.sinceResponse < d })
}

// members returns the names of the members whose view satisfies the predicate.
func (e *evidence) members(is func(*memberView) bool) []string {
	var names []string
	for i := range e.views {
		if is(&e.views[i]) {
			names = append(names, e.views[i].member)
		}
	}
	return names
}

func (e *evidence) failed() []string {
	return e.members(func(l *memberView) bool { return !l.answers })
}

// allFailed reports whether no voter's last probe got a response.
func (e *evidence) allFailed() bool { return len(e.failed()) >= len(e.views) }

// hasRunFor reports whether the agent has been reporting a running postmaster for at least d.
func (e *evidence) hasRunFor(d time.Duration) bool { return e.local != nil && e.runningFor >= d }

// refusesWhileRunning reports whether the host has refused a member's connections for at least d, the last time while the
// postmaster was running.
func (e *evidence) refusesWhileRunning(v *memberView, d time.Duration) bool {
	return v.refused && v.unanswered >= d && v.probeAge < e.runningFor
}

// failures returns the highest number of consecutive failed probes of any member.
func (e *evidence) failures() int {
	most := 0
	for i := range e.views {
		most = max(most, e.views[i].failures)
	}
	return most
}

// firstRefusal returns the time since the host first refused a member's connection.
func (e *evidence) firstRefusal() time.Duration {
	first := time.Duration(0)
	for i := range e.views {
		if l := &e.views[i]; l.refused {
			first = max(first, l.unanswered)
		}
	}
	return first
}

// errors returns the distinct errors of the failed probes.
func (e *evidence) errors() (all []string) {
	for i := range e.views {
		if l := &e.views[i]; !l.answers && l.err != "" && !slices.Contains(all, l.err) {
			all = append(all, l.err)
		}
	}
	return all
}

// round rounds a duration to 100 ms for display.
func round(d time.Duration) time.Duration { return d.Round(100 * time.Millisecond) }
