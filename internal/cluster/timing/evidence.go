package timing

import "time"

// These durations are the same for every configuration, because members apply them to each other's reports.
const (
	// WriteProbeHangs is how long a member's write probes must hang before the member itself is considered broken.
	// It is longer than OutageAfter, so that a member on a host that is merely overloaded is not blamed too early.
	WriteProbeHangs = 2 * OutageAfter
	// WritesSettled is how long a member must have been able to write again after a failure before its success
	// counts against another member that still fails.
	WritesSettled = 2 * time.Second
	// RecentCommit is how recent a commit must be to end an outage. During an outage every member probes more often.
	RecentCommit = 3 * time.Second
	// StandbyStalled is how long a standby may confirm no WAL, while WAL is waiting for it, before it counts as stalled.
	StandbyStalled = 3 * time.Second
	// AgentStart is how long an agent may take, in addition to restart_wait, before it restarts a stopped server.
	AgentStart = 5 * time.Second
	// MarksInterval is how often the leader records the WAL positions and the primary's commits.
	MarksInterval = 3 * time.Second
	// LeastMaxLoss is the lowest failover.max_loss. A lower one would not cover the commits since the last record.
	LeastMaxLoss = 5 * time.Second
	// PathCheckInterval is how often a member exchanges a large message with each other member.
	// PathCheckTimeout limits the steps that precede that exchange.
	PathCheckInterval = 2 * time.Second
	PathCheckTimeout  = 3 * time.Second
	// ConnectInterval is how often a member tests a new connection to another member, or repeats a refused one.
	ConnectInterval = 15 * time.Second
	// ContactLateness is how long after its timeout a failed contact may end, and still count as evidence against the partner.
	ContactLateness = 300 * time.Millisecond
)

// ProbeExpiry returns the age at which a probe result is outdated, because the member's next probe should have
// finished and been reported by then.
func (t Timers) ProbeExpiry() time.Duration {
	s := t.set
	return s.ProbeInterval + s.ProbeTimeout + max(s.ProbeTimeout+time.Second/2, t.ReportInterval()+time.Second/4)
}

// ProbeDispute returns how long a switchover waits for probes that disagree to be repeated.
func (t Timers) ProbeDispute() time.Duration { return 2 * t.set.ProbeInterval }

// StopReport returns how long the leader waits, after a server has begun to refuse connections, for its agent to
// report whether it crashed or was shut down. The agent notices the stop no earlier than the members do.
func (Timers) StopReport() time.Duration { return 300 * time.Millisecond }

// PathLost returns how long a member's packets to a server must remain unacknowledged before that member counts as
// cut off from it. A single lost packet takes less time.
func (Timers) PathLost() time.Duration { return minAbsence }

// Blocked returns how long new connections or large packets must fail, while small messages pass, before a host loses
// a role (S4). It allows for several checks.
func (t Timers) Blocked() time.Duration { return max(8*time.Second, t.GiveUp()+PathCheckTimeout) }

// BlockageJudged returns the age of a blockage at which the leader has a verdict, because all members have checked their paths.
func (t Timers) BlockageJudged() time.Duration { return t.Blocked() + PathCheckTimeout }

// Resigned returns how long a leader that has resigned leaves the election to the other members.
func (t Timers) Resigned() time.Duration { return max(OutageAfter, 10*t.Heartbeat()) }

// HostLost returns how long TCP packets must remain unacknowledged before a server's host counts as lost (S4). The
// time is longer if the host has no member whose silence could confirm the loss.
func (t Timers) HostLost(hasMember bool) time.Duration {
	if hasMember {
		return t.set.Tolerance + time.Second
	}
	return t.set.Tolerance + ReturnMargin
}

// HungAfter returns how long a server may fail to respond, while its processes do no work, before it counts as hung.
func (t Timers) HungAfter() time.Duration { return t.set.HungAfter }

// HostFrozen returns how long a host may only acknowledge TCP packets, while neither PostgreSQL nor pgproxy responds.
func (t Timers) HostFrozen() time.Duration { return t.Tolerating(t.HungAfter() + time.Second) }

// HungWithoutAgent is like HungAfter, for a server whose processes no agent can inspect. It may merely be slow.
func (Timers) HungWithoutAgent() time.Duration { return 30 * time.Second }

// AfterPromotion returns the timers for a primary that was promoted the given time ago. HungAfter is tripled in the
// first minute, because a new primary has cold caches and gets all clients at once.
func (t Timers) AfterPromotion(ago time.Duration) Timers {
	if ago < time.Minute {
		t.set.HungAfter *= 3
	}
	return t
}

// DiskWait returns how long the primary may be unable to write before it is replaced, or 0 if it never is.
func (t Timers) DiskWait() time.Duration { return t.set.DiskWait }

// StandbyDisconnected returns how long a synchronous standby may be disconnected from the primary before commits
// stop waiting for it.
func (Timers) StandbyDisconnected() time.Duration { return time.Second }

// StandbyConnect is like StandbyDisconnected, for a primary that has just been promoted or restarted.
func (Timers) StandbyConnect() time.Duration { return 3 * time.Second }

// StandbyUnreached returns how long a majority may fail to reach a synchronous standby before commits stop waiting
// for it. The primary itself needs a minute (wal_sender_timeout) to notice that the standby's host is lost.
func (Timers) StandbyUnreached() time.Duration { return 3 * time.Second }

// These constants determine when a server gives up the connections of a member whose host is silent. The keepalive probes
// span 30 s, so a shorter silence ends no session, whenever it begins.
const (
	ServerKeepaliveIdle     = 10 * time.Second
	ServerKeepaliveInterval = 5 * time.Second
	ServerKeepaliveCount    = 7
	// Orphaned is the time from a host's last packet until the keepalives or the agent end its sessions.
	Orphaned = ServerKeepaliveIdle + ServerKeepaliveCount*ServerKeepaliveInterval
)
