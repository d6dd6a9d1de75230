package diagnosis

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Snapshot is what one member knows about a cluster at one time. Only State and Now are required.
type Snapshot struct {
	Now    time.Time
	Member string // name of the member that took the snapshot
	// CutOff is true if the member has no majority, so that State may be outdated.
	CutOff bool
	// NoReports is true if the request for Reports has failed.
	NoReports bool

	State        *cluster.State
	Observations map[string]cluster.Observation // the member's own probes, by backend
	Reports      cluster.Reports                // recent reports; nil if the leader does not respond
	// Network has the reports of the members that are in contact with the leader, and always the current links
	// and interfaces of Member.
	Network cluster.Reports
	Members []Member

	NoBackends  bool // the cluster only manages the members and the virtual IPs
	Managed     bool // pgproxy performs the failovers
	Patroni     bool // Patroni performs them
	OnlyReads   bool // the cluster is a standby cluster, and a standby is up
	Synchronous bool // failover.synchronous is on or strict in the member's configuration
	AutoSync    bool // it is auto

	PauseLimit time.Duration // the longest expected pause with which a planned change proceeds

	// Lagging has the standbys that have been beyond balance.max_lag for minutes, and since when.
	Lagging map[string]time.Time

	// RefusedClients is the number of clients that a full primary or database has refused since RefusedSince.
	RefusedClients int
	RefusedSince   time.Time

	// The remaining fields apply to a cluster of two members.
	Started       time.Time // when the member started
	Indispensable []string  // members whose loss would stop writes
	SlowDevices   []string  // a warning for each fence device that may need too long
	FenceError    string    // why the member fails to fence its partner
	// Broken names the member that keeps the cluster from recording changes, because its data_dir takes no writes.
	// Healthy then names the other one.
	Broken, Healthy string
}

// Member is a member of the cluster as the leader sees it.
type Member struct {
	Name string
	Lost bool
	// Tolerated is true if the leader still waits for the lost member.
	Tolerated bool
	// Votes is true if the member counts toward the majority. It is false for all members while their states are unknown.
	Votes bool
}

// Finding is a problem or a note. Several findings can have the same kind, backend and member.
type Finding struct {
	Kind            string    // name of a Kind
	Backend, Member string    // affected backend or member; both are empty for the whole cluster
	Since           time.Time // zero if unknown
	Note            bool      // true if no action is needed yet
	Text            string    // description for operators, without the name of the backend or member
	Public          string    // Text for unauthenticated readers
	// Repeated is true if the finding is the error of an agent's step that has failed twice.
	Repeated bool
}

// rules lists the rules in the order in which status shows their findings.
var rules = []func(*Snapshot) []Finding{
	recorded, commitsWouldWait, reportsMissing, memberFaults, certificates, patroni, limitedService, slotsLost, slotsUnprotected, settingsRejected, diskSpace, foreignTimeline, recoverySignal, primaryNeeds, hostsDiffer,
	extensionsMissing, settingsDiffer, keysDiffer, membersDiffer, addresses, synchronous, network, twoHosts,
	siteUnprotected, siteMajority, siteMissing, sitesTooSmall, siteSpelling, addressFar,
	primary, crashRecovery, stalledWork, slowReplay, laggingStandbys, resultsDiffer, servers, notReady, outdatedServers, primaryInUnit, unfinishedRestart, members, frequentSilences, refusedClients, unwatchedDatabases, openAccess,
}

// Find returns the current problems and notes.
func Find(s Snapshot) (all []Finding) {
	for _, rule := range rules {
		all = append(all, rule(&s)...)
	}
	return s.addVacuumHolds(all)
}

// Recorded returns the findings that follow from the cluster state alone.
func Recorded(s *cluster.State, now time.Time) []Finding {
	return recorded(&Snapshot{State: s, Now: now})
}

// found returns f with Note, Text and Public filled in from the entry of Kinds for f.Kind. The texts include
// detail.
func found(f Finding, detail string) Finding {
	k := kindOf(f.Kind)
	f.Note = k.Severity == Note
	f.Text, f.Public = k.text(detail), k.text(k.publicDetail(detail))
	return f
}

// recorded finds the problems that are in the cluster state.
func recorded(s *Snapshot) (all []Finding) {
	standing := s.State.Standing()
	if len(standing) == 0 {
		return nil
	}
	shown := publicProblems(s.State)
	for _, p := range standing {
		if p.Kind == cluster.ProblemNotReplaced && s.State.Restore != nil { // The restore has given up that failover.
			continue
		}
		if p.Kind == cluster.ProblemNotReady && !s.CutOff && len(s.Reports.Dangers(s.State, p.Backend)) > 0 { // notReady has every defect.
			continue
		}
		k := kindOf(p.Kind.String())
		redacted := cluster.Problem{Kind: p.Kind, Detail: k.publicDetail(p.Detail)}
		if i := slices.IndexFunc(shown, p.Same); i >= 0 {
			redacted = shown[i]
		}
		f := Finding{
			Kind: k.Name, Backend: p.Backend, Member: p.Member, Since: p.Since, Text: p.Text(), Public: redacted.Text(),
			Note: k.Severity == Note || k.Severity == Reminder && s.Now.Before(expectedEnd(p)),
		}
		if p.Kind == cluster.ProblemUnprotected && !primaryUp(s.State) { // no standby can stream now
			const text = "recent commits may be on no standby, so only this server is sure to have them"
			f.Text, f.Public = text, text
		}
		all = append(all, f)
	}
	return all
}

// reportsMissing notes that the rules which read the members' reports have had no input.
func reportsMissing(s *Snapshot) []Finding {
	if !s.NoReports || s.CutOff {
		return nil
	}
	return []Finding{found(Finding{Kind: "reports_missing", Since: s.Now}, "")}
}

// publicProblems returns the problems in the public part of s. Package public redacts the fields from which their
// details are composed, which hides less than redacting a whole detail.
func publicProblems(s *cluster.State) []cluster.Problem {
	short := *s
	short.Events, short.Changes = nil, nil // no detail depends on them, and they are slow to redact
	return PublicState(&short).Standing()
}

// defaultCommandDuration is how long a pause, a detach or "failover off" is expected to last if the operator
// gave no duration. After that time the operator may have forgotten to undo it.
const defaultCommandDuration = time.Hour

// expectedEnd returns when a Reminder becomes a problem.
func expectedEnd(p cluster.Problem) time.Time {
	if p.Until.IsZero() {
		return p.Since.Add(defaultCommandDuration)
	}
	return p.Until
}
