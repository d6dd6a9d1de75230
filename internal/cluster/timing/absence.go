package timing

import "time"

// These durations are the same for every configuration, because members apply them to each other's reports.
const (
	// MaxReportInterval is the longest time between two reports of a member while the leader responds, however
	// long the lease is.
	MaxReportInterval = time.Second
	// StaleReport is the age at which a report no longer shows whether clients can write.
	StaleReport = 3 * MaxReportInterval
	// IgnoredReport is the age at which an operator's command ignores a report.
	IgnoredReport = 5 * MaxReportInterval
	// CutOffAfter is Timers.NoMajority without a tolerance.
	CutOffAfter = 2 * time.Second
	// OutageAfter is how long writes or a virtual IP must fail before pgproxy reports that or acts on it. With the
	// default timers, an election, a move of a virtual IP and an ordinary failover take less time.
	OutageAfter = 3 * time.Second
	// PartnerPatience is how long the process or disk of one of two members may hang before its host may be switched
	// off (S12). A shorter pause may be caused by overload.
	PartnerPatience = 15 * time.Second
)

// minAbsence is the shortest silence that a lost packet or a busy host does not explain. With the default lease, a
// member has missed two reports by then.
const minAbsence = 700 * time.Millisecond

// Absent returns the time without a report after which the leader's decisions treat a member as unreachable.
func (t Timers) Absent() time.Duration { return max(minAbsence, t.Lease()*7/10) }

// FirstReport returns how long a new leader waits for a member's first report, instead of Absent. The wait is short,
// because every member reports as soon as it learns of the leader. That does not suit a member at another site,
// whose new connection to the leader takes several long round trips. The leader gives up work in progress only after Absent.
func (t Timers) FirstReport(otherSite bool) time.Duration {
	if otherSite {
		return t.Absent()
	}
	return 150 * time.Millisecond
}

// FirstAgentReport returns how long a new leader waits for an agent to report why its server refuses connections.
func (Timers) FirstAgentReport() time.Duration { return minAbsence }

// FirstPrimaryReport returns how long a new leader withholds new leases on the primary while the primary's agent has
// not reported whether WAL is missing.
func (Timers) FirstPrimaryReport() time.Duration { return 300 * time.Millisecond }

// FirstPrimaryProbe is like FirstPrimaryReport, for the first probe of the primary.
func (Timers) FirstPrimaryProbe() time.Duration { return 2 * time.Second }

// FirstHandover returns how long a new leader stays in office although another member seems better connected.
func (t Timers) FirstHandover() time.Duration { return 2 * t.Lease() }

// Rejoin returns how long a member may take to find a leader that was elected in its absence.
func (Timers) Rejoin() time.Duration { return 3 * time.Second }

// ProcessEnded returns the time without a lease request after which a request of the same member's other process
// no longer counts as delayed.
func (t Timers) ProcessEnded() time.Duration { return t.Lease() / 2 }

// RequestGap returns the time between two lease requests that makes a member's Probation begin again.
func (t Timers) RequestGap() time.Duration { return t.Lease() * 2 / 3 }

// Disconnected returns the time without a lease request after which the leader lists a member as lost.
func (t Timers) Disconnected() time.Duration { return t.Lease() }

// Stranded returns how long a member must lack a lease before it asks the others to find a better connected leader.
func (t Timers) Stranded() time.Duration { return t.Lease() }

// Replaceable returns the time without a lease request after which a member with an empty data_dir may replace the
// member of the same name.
func (t Timers) Replaceable() time.Duration { return 2 * t.Lease() }

// AgentGone returns how long after Absent a rebuild, restart or upgrade still waits for the member's agent.
func (Timers) AgentGone() time.Duration { return 3 * time.Second }

// SynchronousMemberGone returns how long a standby keeps the synchronous role without a report of its member. A
// restart of pgproxy takes less time.
func (Timers) SynchronousMemberGone() time.Duration { return 5 * time.Second }

// PartnerSilence returns how long the other of two members must fail to respond before watchdog.two_hosts applies
// (S12). It covers a restart of that member's process, and its last lease.
func (t Timers) PartnerSilence() time.Duration { return max(2*time.Second, t.Lease()) }

// Probation returns how long the other of two members must request leases without a gap before it gets its vote back,
// if this member has continued without it and it has not restarted. A link that loses packets would otherwise stop
// writes repeatedly.
func (Timers) Probation() time.Duration { return 15 * time.Second }
