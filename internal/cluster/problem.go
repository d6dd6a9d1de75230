package cluster

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Problem is a lasting condition that an operator should know about. A backend or member has at most one
// problem of each kind.
type Problem struct {
	Kind    ProblemKind  `json:"kind"`
	Backend string       `json:"backend,omitempty"` // affected backend; empty for a problem of a member or of the cluster
	Member  string       `json:"member,omitempty"`
	Detail  string       `json:"detail,omitempty"`
	Cause   *cause.Cause `json:"cause,omitempty"` // takes the place of Detail
	Since   time.Time    `json:"since"`
	Until   time.Time    `json:"-"` // for a pause or detach, when the operator expects to undo it
}

// ProblemKind identifies the type of a Problem. Its name is stable, so scripts can rely on it.
type ProblemKind uint8

// The kinds of problems in the State, most severe first. A member stops if it finds an unknown kind in the Raft
// log. A new kind therefore needs a new format level before it may be recorded (see Command.requiredFormat).
// Package diagnosis has a row for each of these kinds, and for those that are never recorded.
const (
	ProblemUnknown     ProblemKind = iota
	ProblemNotReplaced             // the primary is lost and no server is promoted; Detail is the reason
	ProblemNotAdopted              // a primary gets no writes until an operator adopts it; Detail is its name
	ProblemWritesFail              // writes on the primary fail; Detail is the reason
	ProblemCommitsWait             // too few synchronous standbys are connected; Detail is synchronous_standby_names
	ProblemSplitBrain              // both DRBD hosts have written independently; Detail has the remedy
	ProblemDiskBehind              // the disk of a DRBD host lacks commits
	ProblemDiskAside               // a standby has replaced the DRBD server, and this host's disk is kept unchanged
	ProblemCommitsKept             // a quarantined server has commits that the cluster lacks; Detail describes them
	ProblemDamaged                 // Backend.Damage is set; Detail is the server's error
	ProblemImpostor                // an unknown client streams with the slot or name of a standby; Detail describes it
	// ProblemGuaranteeVoid means that a server-wide synchronous_commit setting lets commits succeed before a
	// standby has flushed them, although failover.synchronous is on. Detail has the remedy.
	ProblemGuaranteeVoid
	ProblemUnprotected     // commits may be on the primary alone although failover.synchronous is on
	ProblemStrictSuspended // a takeover or an upgrade allows commits without a standby although failover.synchronous is strict
	ProblemRecoveryWaits   // the rebuild of a backend is not making progress; Detail is the reason
	ProblemFileFaulty      // a member's configuration file has an error; Detail is the error
	ProblemLoginRefused    // a backend rejects the monitor role; Detail has the affected members and the error
	ProblemNoAuthQuery     // a member cannot run the auth query and has no user file; Detail is the server's error
	ProblemAgentLockedOut  // a backend is running, but its agent cannot query it; Detail is the reason
	ProblemNotReady        // Detail is the result of DescribeDanger for a server's first dangerous defect
	ProblemNotStreaming    // a standby receives no WAL; Detail is the name of the primary
	ProblemNotReplaying    // a standby receives WAL but does not replay it; Detail is the reason
	// ProblemReceiverLost means that WAL receivers outside the cluster have not followed a change of the
	// primary. Detail lists them.
	ProblemReceiverLost
	ProblemDiskFilling // a disk is nearly full; Detail is the directory
	ProblemArchiveHole // the archive may lack WAL that no server has anymore; Detail has the range and the remedy
	// ProblemArchiveBacklog means that WAL from before the last change of the primary, which the agent has
	// kept, is not archived yet. Detail has the reason.
	ProblemArchiveBacklog
	ProblemArchiveFails  // archive_command fails; Detail is the first file that is waiting
	ProblemArchiveLate   // archive_command does not fail, but WAL has waited for longer than Detail
	ProblemCertificate   // a member's certificate is about to expire; Detail has the file and the expiry time
	ProblemUnprepared    // a prerequisite for failover is missing; Detail names it
	ProblemDurability    // settings allow the loss of acknowledged commits despite synchronous replication; Detail has the remedies
	ProblemCommandLine   // options on a server's command line override its configuration files; Detail names them
	ProblemRestart       // a member must be restarted to apply the configuration keys in Detail
	ProblemServerRestart // a server must be restarted to apply the settings in Detail
	ProblemNoReaders     // the primary gets all reads; Detail has the reason for each standby
	ProblemSyncChanged   // synchronous_standby_names was changed outside of pgproxy; Detail is the value
	ProblemSlow          // a backend responds slowly; Detail is the evidence

	// Only package diagnosis finds these four kinds. They are listed here because legacyProblemTexts is frozen.
	ProblemAddressUnavailable
	ProblemCannotServe
	ProblemSyncNotInEffect
	ProblemLoopStalled

	// The remaining kinds remind the operator of a command that has disabled something. State.Standing
	// derives them from other fields, so they are never stored in State.Problems.
	ProblemPaused
	ProblemFailoverOff
	ProblemDetached
)

// problemForms holds the name and the text of each kind of problem. In a text, %s stands for the detail.
var problemForms = []struct{ name, text string }{
	ProblemUnknown:            {"", "%s"},
	ProblemNotReplaced:        {"not_replaced", "%s"},
	ProblemNotAdopted:         {"not_adopted", "the server runs as a primary, but pgproxy cannot tell that it has the current data; if it has, run pgproxy adopt %s"},
	ProblemWritesFail:         {"writes_fail", "no client can write: %s"},
	ProblemCommitsWait:        {"commits_wait", "commits wait because too few of the synchronous standbys in %s are connected; bring a standby back"},
	ProblemSplitBrain:         {"split_brain", "split brain: %s"},
	ProblemDiskBehind:         {"disk_behind", "its DRBD disk lacks recent commits, so this host cannot take over; check the host, its disk and the DRBD link"},
	ProblemDiskAside:          {"disk_aside", "a standby has replaced the server on its DRBD disk, which is kept unchanged; see docs/drbd.md to move back"},
	ProblemCommitsKept:        {"commits_kept", "the server is quarantined, because it %s; save those rows as troubleshooting.md describes, and then run pgproxy recover for it"},
	ProblemDamaged:            {"damaged", "the server has returned damaged data: %s; check its disk, and rebuild it with pgproxy recover"},
	ProblemImpostor:           {"impostor", "%s"},
	ProblemGuaranteeVoid:      {"guarantee_void", "a failover can lose acknowledged commits despite failover.synchronous: %s"},
	ProblemUnprotected:        {"unprotected", "recent commits may be on no standby, so a failover would wait for this server to return; make sure that a standby is streaming"},
	ProblemStrictSuspended:    {"strict_suspended", "a takeover or an upgrade has suspended strict replication, so commits do not wait for a standby; bring a standby back"},
	ProblemRecoveryWaits:      {"recovery_waits", "the rebuild of the server is not making progress: %s"},
	ProblemFileFaulty:         {"file_faulty", "the configuration file has an error, so the previous configuration remains in effect: %s"},
	ProblemLoginRefused:       {"login_refused", "the server refuses the login of the monitor role from %s"},
	ProblemNoAuthQuery:        {"no_auth_query", "no client can log in, because the auth query fails: %s; run pgproxy setup-sql as a superuser, or set auth.user_file"},
	ProblemAgentLockedOut:     {"agent_locked_out", "the agent cannot query the server, and so cannot manage it: %s"},
	ProblemNotReady:           {"not_ready", "the server is not ready to %s"},
	ProblemNotStreaming:       {"not_streaming", "the standby does not stream from %s; check its server log"},
	ProblemNotReplaying:       {"not_replaying", "the standby is not replaying WAL: %s"},
	ProblemReceiverLost:       {"receiver_lost", "these outside receivers get no WAL from the new primary, and may need a new base backup: %s"},
	ProblemDiskFilling:        {"disk_filling", "the disk of %s is nearly full"},
	ProblemArchiveHole:        {"archive_hole", "the WAL archive may have a hole, so take a new base backup: %s"},
	ProblemArchiveBacklog:     {"archive_backlog", "WAL from before the last change of the primary is not archived: %s"},
	ProblemArchiveFails:       {"archive_fails", "WAL archiving fails for %s; check the server log"},
	ProblemArchiveLate:        {"archive_late", "WAL has been waiting to be archived for more than %s; check archive_command"},
	ProblemCertificate:        {"certificate_expires", "its certificate is about to expire: %s"},
	ProblemUnprepared:         {"unprepared", "a prerequisite for failover is missing: %s"},
	ProblemDurability:         {"durability", "some acknowledged commits are not protected by synchronous replication: %s"},
	ProblemCommandLine:        {"command_line", "the server's command line overrides its configuration files: %s"},
	ProblemRestart:            {"needs_restart", "pgproxy has to be restarted to apply %s"},
	ProblemServerRestart:      {"server_needs_restart", "PostgreSQL has to be restarted to apply %s"},
	ProblemNoReaders:          {"no_readers", "the primary gets all reads: %s"},
	ProblemSyncChanged:        {"synchronous_changed", "synchronous_standby_names was set to %s outside of pgproxy, which restores its own value"},
	ProblemSlow:               {"slow", "%s"},
	ProblemAddressUnavailable: {"address_unavailable", "clients cannot connect to %s"},
	ProblemCannotServe:        {"cannot_serve", "the member cannot serve clients: %s"},
	ProblemSyncNotInEffect:    {"synchronous_not_in_effect", "failover.synchronous is configured, but not in effect: %s"},
	ProblemLoopStalled:        {"loop_stalled", "an event loop has kept its clients waiting for more than a second; that is a bug in pgproxy"},
	ProblemPaused:             {"paused", "no client can write, because the primary is paused: pgproxy resume"},
	ProblemFailoverOff:        {"failover_off", "automatic failover is off, so a lost primary is not replaced: pgproxy failover on"},
	ProblemDetached:           {"detached", "the server is detached, so it gets no queries and cannot be promoted: pgproxy attach %s"},
}

// release101Problems are the kinds that releases before Release101 cannot decode.
var release101Problems = []ProblemKind{
	ProblemImpostor, ProblemGuaranteeVoid, ProblemArchiveHole, ProblemArchiveBacklog, ProblemDurability, ProblemCommandLine,
	ProblemNotAdopted, ProblemStrictSuspended, ProblemNoAuthQuery,
	ProblemAddressUnavailable, ProblemCannotServe, ProblemSyncNotInEffect, ProblemLoopStalled,
}

var problemNames = func() (words []string) {
	for _, f := range problemForms {
		words = append(words, f.name)
	}
	return words
}()

// String returns the stable name of the kind, or "" for ProblemUnknown.
func (k ProblemKind) String() string { return enumName(problemNames, k) }

// MarshalText encodes the kind as its name.
func (k ProblemKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText decodes the name of a kind.
func (k *ProblemKind) UnmarshalText(text []byte) error {
	return parseEnum(k, problemNames, text, "kind of problem")
}

// Standing returns the problems in the State, oldest first. In addition to State.Problems, it includes those that
// follow from other fields, such as an outage or a pause. It fills in the Detail of each problem that has a Cause.
// For all current problems, use package diagnosis.
func (s *State) Standing() []Problem {
	all := slices.Clone(s.Problems)
	for i := range all {
		all[i].Detail = all[i].Cause.Or(all[i].Detail)
	}
	if o := s.Outage; o != nil {
		p := Problem{Kind: ProblemWritesFail, Backend: s.LastPrimary(), Detail: o.Why(), Cause: o.Latest(), Since: o.Since}
		// If the agent has also reported that writes fail, and its cause is a different one, show both
		// causes.
		if i := slices.IndexFunc(all, p.Same); i >= 0 && !strings.Contains(p.Detail, all[i].Detail) {
			p.Cause = &cause.Cause{Code: cause.Both, Inner: p.Cause, Next: cause.Quote(all[i].Detail)}
			p.Detail = p.Cause.String()
		}
		all = append(slices.DeleteFunc(all, p.Same), p)
	}
	if g := s.Guarantee; g != nil && !g.Suspended.IsZero() && s.LastPrimary() != "" {
		all = append(all, Problem{Kind: ProblemUnprotected, Backend: s.LastPrimary(), Since: g.Suspended})
	}
	if !s.StrictSuspended.IsZero() {
		all = append(all, Problem{Kind: ProblemStrictSuspended, Since: s.StrictSuspended})
	}
	all = slices.Concat(all, s.disksBehind(), s.disksAside(), s.damaged())
	if s.Paused != nil {
		p := Problem{Kind: ProblemPaused, Since: s.Paused.Since, Until: s.Paused.Until}
		// A pause without a given duration needs attention as soon as it causes an outage, so treat it as
		// overdue.
		if s.Outage != nil && p.Until.IsZero() {
			p.Until = p.Since
		}
		all = append(all, p)
	}
	if s.FailoverOff {
		// The time comes from the last EventFailoverOff. It stays zero if that event is no longer in
		// State.Events.
		p := Problem{Kind: ProblemFailoverOff}
		for _, e := range s.Events {
			if e.Kind == EventFailoverOff {
				p.Since = e.At
			}
		}
		all = append(all, p)
	}
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Status == StatusDetached {
			all = append(all, Problem{Kind: ProblemDetached, Backend: b.Name, Detail: b.Name, Since: b.Since, Until: b.Until})
		}
	}
	slices.SortStableFunc(all, func(a, b Problem) int { return a.Since.Compare(b.Since) })
	return all
}

func (k ProblemKind) text(detail string) string { return currentWording.problemText(k, detail) }

// LocalProblem is a problem that an agent reports for its server. Kind is a string so that the leader can
// skip kinds that its version does not know.
type LocalProblem struct {
	Kind   string       `json:"kind"`
	Detail string       `json:"detail,omitempty"`
	Cause  *cause.Cause `json:"cause,omitempty"` // takes the place of Detail
}

// AnyTrouble returns the error of the agent, or else that of its DRBD disk. It returns "" if there is none or l is nil.
func (l *Local) AnyTrouble() string {
	switch {
	case l == nil:
		return ""
	case l.Disk != nil:
		return cmp.Or(l.Trouble, l.Failing, l.Disk.Trouble)
	}
	return cmp.Or(l.Trouble, l.Failing)
}

// Known returns the agent's problems, except those whose kind this version does not know.
func (l *Local) Known() (all []Problem) {
	for _, p := range l.Problems {
		var kind ProblemKind
		if kind.UnmarshalText([]byte(p.Kind)) == nil && kind != ProblemUnknown {
			all = append(all, Problem{Kind: kind, Backend: l.Backend, Detail: p.Detail})
		}
	}
	return all
}

// resolvedText returns the text of the event that ends a problem of this kind.
func (k ProblemKind) resolvedText() string {
	switch k {
	case ProblemNotAdopted:
		return "no longer waits to be adopted"
	case ProblemStrictSuspended:
		return "strict replication is no longer suspended"
	case ProblemCommitsKept:
		return "its commits are no longer kept"
	case ProblemDamaged:
		return "the primary has the same damage, so a rebuild would not help"
	case ProblemNotStreaming:
		return "streams again"
	case ProblemLoginRefused:
		return "accepts the login of the monitor role again"
	case ProblemNoAuthQuery:
		return "the auth query no longer keeps clients from logging in"
	case ProblemAgentLockedOut:
		return "accepts queries from its agent again"
	case ProblemNotReplaying:
		return "replays WAL again"
	case ProblemArchiveLate:
		return "WAL archiving has caught up"
	case ProblemRecoveryWaits:
		return "the rebuild is making progress again"
	case ProblemNoReaders:
		return "the lack of a standby for reads is no longer reported"
	case ProblemWritesFail:
		return "clients can write again"
	case ProblemCommitsWait:
		return "commits no longer wait for a missing standby"
	case ProblemReceiverLost:
		return "no outside WAL receiver is missing anymore"
	case ProblemSplitBrain:
		return "the split brain is resolved"
	case ProblemDiskFilling:
		return "the disk has enough free space again"
	case ProblemArchiveFails:
		return "WAL archiving works again"
	case ProblemCertificate:
		return "its certificate is renewed"
	case ProblemRestart:
		return "pgproxy no longer needs a restart"
	case ProblemServerRestart:
		return "PostgreSQL no longer needs a restart"
	case ProblemSyncChanged:
		return "pgproxy has restored its value of synchronous_standby_names"
	case ProblemImpostor:
		return "no unknown server uses the slot or name of a standby anymore"
	case ProblemGuaranteeVoid:
		return "its commits wait for a standby again"
	case ProblemArchiveHole:
		return "the hole in the WAL archive is no longer reported"
	case ProblemArchiveBacklog:
		return "the WAL from before the last change of the primary is archived"
	case ProblemDurability:
		return "no setting weakens synchronous replication any more"
	case ProblemCommandLine:
		return "the server's command line no longer overrides its configuration files"
	case ProblemNotReady:
		return "no known defect would make a failover or a restart fail"
	case ProblemUnprepared:
		// The problem also ends if the server that it names can no longer be checked.
		return "the missing prerequisite for failover is no longer reported"
	case ProblemFileFaulty, ProblemNotReplaced, ProblemSlow, ProblemPaused, ProblemFailoverOff, ProblemDetached, ProblemUnprotected, ProblemDiskBehind,
		ProblemDiskAside, ProblemAddressUnavailable, ProblemCannotServe, ProblemSyncNotInEffect, ProblemLoopStalled, ProblemUnknown:
	}
	return "responds in time again"
}

// Text returns the description of the problem for operators. It does not include the name of the backend or
// member.
func (p Problem) Text() string { return p.Kind.text(p.Cause.Or(p.Detail)) }

// Key returns a copy of p with only the fields that identify the problem.
func (p Problem) Key() Problem { return Problem{Kind: p.Kind, Backend: p.Backend, Member: p.Member} }

// Same reports whether p and q are the same problem. Their details may differ.
func (p Problem) Same(q Problem) bool { return p.Key() == q.Key() }

// Problem returns a backend's most severe problem in State.Problems, or nil if it has none there.
func (s *State) Problem(backend string) *Problem {
	var worst *Problem
	for i := range s.Problems {
		p := &s.Problems[i]
		moreSevere := worst == nil || p.Kind < worst.Kind
		if p.Backend == backend && moreSevere {
			worst = p
		}
	}
	return worst
}

// Fault returns the detail of a member's problem of the given kind, or "" if the member has no such problem.
func (s *State) Fault(member string, kind ProblemKind) string {
	all := s.Problems
	if s.Format < Release100 {
		all = fileErrors(s.Events)
	}
	for _, p := range all {
		if p.Kind == kind && p.Member == member {
			return p.Detail
		}
	}
	return ""
}

// event returns the event that announces the problem, or its end if over is true.
func (p Problem) event(over bool) Event {
	switch {
	case p.Kind == ProblemFileFaulty && over:
		return Event{Kind: EventFileMended, Backend: p.Member}
	case p.Kind == ProblemFileFaulty:
		return Event{Kind: EventFileFaulty, Backend: p.Member, Reason: p.Detail}
	case over:
		return Event{Kind: EventTroubleOver, Backend: cmp.Or(p.Backend, p.Member), Problem: p.Kind}
	}
	return Event{Kind: EventTrouble, Backend: cmp.Or(p.Backend, p.Member), Problem: p.Kind, Detail: p.Detail, Cause: p.Cause}
}

// setProblem adds a problem or updates its detail, and records an event. It does nothing if the problem
// exists with the same detail.
func (e *edit) setProblem(p Problem) {
	i := slices.IndexFunc(e.Problems, p.Same)
	p.Since = e.at
	switch {
	case i < 0:
		e.Problems = append(slices.Clip(e.Problems), p)
	case e.Problems[i].Detail == p.Detail && e.Problems[i].Cause.Equal(p.Cause):
		return
	default:
		p.Since = e.Problems[i].Since
		e.Problems = slices.Clone(e.Problems)
		e.Problems[i] = p
	}
	e.addEvent(p.event(false))
}

// endProblem removes a problem and records an event, if the problem exists.
func (e *edit) endProblem(p Problem) {
	if !slices.ContainsFunc(e.Problems, p.Same) {
		return
	}
	e.dropProblems(p.Same)
	e.addEvent(p.event(true))
}

// dropProblems removes the matching problems without recording an event.
func (e *edit) dropProblems(which func(Problem) bool) {
	e.Problems = slices.DeleteFunc(slices.Clone(e.Problems), which)
	if len(e.Problems) == 0 {
		e.Problems = nil
	}
}
