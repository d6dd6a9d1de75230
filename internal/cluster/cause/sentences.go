package cause

import "strings"

// sentences has the texts that releases up to format level 8 store. Never change or add one: the leaders of those
// releases search the stored texts, and their status pages recognize them. See Wording instead.
var sentences = map[Code]string{
	ShutDown:             "shut down: its postmaster is only waiting for the archiver or a WAL receiver",
	NoProcess:            "no process: its agent reports that PostgreSQL is not running{errors}",
	PostmasterExited:     "no process: its agent reports that the postmaster has exited{errors}",
	Refused:              "refused: it refuses connections from {members}{errors}",
	HostLost:             "host lost: its host does not acknowledge TCP packets from {members}",
	HostAndMemberLost:    "host lost: its host does not acknowledge TCP packets from {members}, and member {member} does not report",
	LeftBehind:           "host lost: a takeover has continued without member {member}",
	Suspended:            "stopped: its postmaster has been suspended by a signal for {duration}",
	CutOff:               "cut off: it is running, but cannot be reached by {members}{errors}",
	Hung:                 "hung: it has not responded to any member for {duration}",
	HungIdle:             "hung: it has not responded to any member for {duration}, and the probed process is stopped or asleep",
	HungWithoutAgent:     "hung: it has not responded to any member for {duration}, and no agent can determine why",
	HostFrozen:           "host frozen: it has not responded to any member for {duration}, and member {member} does not report; only the kernel of its host responds",
	Slow:                 "slow: it has not responded to any member for {duration}",
	SlowBusy:             "slow: it has not responded to any member for {duration}, and the probed process is busy or waiting for I/O or CPU",
	NoLogins:             "no logins: it does not respond to new logins from {members}",
	NoLoginsWithoutAgent: "no logins: it does not respond to new logins from {members}, and no agent can determine why",
	DiskHangs:            "disk hangs: neither a test write nor the pending WAL has reached the disk for {duration}",
	CannotWrite:          "cannot write: {inner}",
	Unreachable:          "unreachable: it is running, but no member that can serve clients reaches it ({members})",

	DiskSilent:        "its disk does not respond",
	WALStalled:        "its WAL does not reach the disk",
	WriteError:        "a write fails with SQLSTATE {sqlstate}",
	NoAgentForStandby: "its commits wait for a standby, and its agent is not available to choose another standby",

	Ordered:            "ordered by {operator}",
	HostShutdown:       "its host is shutting down",
	NotSeen:            "not seen by {members}: {error}",
	DownAndCannotWrite: "{inner}; cannot write: {quote}",
	CrashedTwice:       "it has crashed twice within a minute; {inner}",
	Demoted:            "it is a standby now",
	RunsAsStandby:      "it runs as a standby",
	OtherSystem:        "its system identifier changed",
	OlderTimeline:      "its timeline went back",
	Deserted:           "{backend} is a primary on timeline {timeline}, and no standby follows {primary}",
	NotPatroniLeader:   "Patroni does not confirm it as the leader",

	NotReplaced:       "the primary is unavailable, but it is not replaced: {inner}",
	NotReplacedYet:    "the primary is unavailable, but it is not replaced yet: {inner}",
	NoCandidate:       "no standby can be promoted: {inner}",
	PromotionGivenUp:  "its promotion was given up: {inner}",
	PrimaryIsBack:     "{primary} is back, and {inner}",
	PrimaryCanRestart: "{inner}; {primary} can be started again",

	DataReplaced: "the cluster has the data of {backend} now",
	DiskGivenUp:  "an operator did without what only the disk of {backend} had",

	PartnerFenced: "{member} was switched off",
	PartnerSilent: "{member} does not respond",

	Unknown:            "cause unknown",
	LastSQLState:       "cause unknown, last SQLSTATE {sqlstate}",
	NoMajority:         "the members had no majority",
	NotRunning:         "pgproxy was not running",
	Paused:             "an operator has paused the primary",
	MemberFault:        "{member}: {quote}",
	OperationUnderWay:  "a {operation} is under way",
	NoPrimary:          "there is no primary",
	PrimaryFenced:      "{primary} was fenced because its member had no majority",
	PrimaryDown:        "{primary} is down",
	NoLease:            "{member} has no lease",
	MonitorRefused:     "{primary} refuses the monitor role of {member}",
	PrimarySilent:      "{primary} does not respond to member {member}",
	PrimaryCannotWrite: "{primary} cannot write: {inner}",
	ReadOnly:           "default_transaction_read_only is on",
	CommitsWait:        "commits wait for a synchronous standby",
	AddressUnavailable: "clients cannot connect to {address}: {inner}",

	NoHolder:          "no member is able to hold the virtual IP",
	HolderUnreachable: "{member} is unreachable",
	AddressNotAdded:   "{member} cannot add the virtual IP to its interface",
	AddressInUse:      "a host outside the cluster uses the virtual IP",
	AddressUnreached:  "{members and} cannot connect to it on {member}",
}

// Sentence returns the text that stands for c where no code can be stored. It returns "" if c is nil.
func (c *Cause) Sentence() string { return c.render(sentences, Wording) }

// Of returns the cause of an entry of the cluster state, which is either c or the stored text. It is the only
// place that gives a text its code, and it does so for the codes on which something depends. Any other text
// becomes Quoted, and the empty text becomes nil.
//
// Of recovers no fields except Operator and SQLState, so use Cause.Or to display an entry.
func Of(c *Cause, text string) *Cause {
	if c != nil {
		return c
	}
	if operator, ok := strings.CutPrefix(text, "ordered by "); ok {
		return &Cause{Code: Ordered, Operator: operator}
	}
	if state, ok := strings.CutPrefix(text, "cause unknown, last SQLSTATE "); ok && len(state) == 5 {
		return &Cause{Code: LastSQLState, SQLState: state}
	}
	switch {
	case strings.Contains(text, "it has crashed twice within a minute"):
		return &Cause{Code: CrashedTwice}
	case strings.HasPrefix(text, "cannot write: "):
		return &Cause{Code: CannotWrite}
	case strings.Contains(text, "; cannot write: "):
		return &Cause{Code: DownAndCannotWrite}
	case strings.HasPrefix(text, "unreachable: "):
		return &Cause{Code: Unreachable}
	case strings.HasPrefix(text, "not seen by "):
		return &Cause{Code: NotSeen}
	case text == sentences[CommitsWait]:
		return &Cause{Code: CommitsWait}
	}
	return Quote(text)
}
