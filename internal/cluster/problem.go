package cluster

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Problem is something that is wrong and lasts. There is one of each kind for a backend or a member.
type Problem struct {
	Kind    ProblemKind `json:"kind"`
	Backend string      `json:"backend,omitempty"` // that has it; "" a member, or the cluster
	Member  string      `json:"member,omitempty"`
	Detail  string      `json:"detail,omitempty"`
	Since   time.Time   `json:"since"`
	Until   time.Time   `json:"-"` // of an order: for how long it is expected to stay
}

// ProblemKind says what is wrong. Programs read its word.
type ProblemKind uint8

// The kinds of problems, the worst first. A member stops at a kind in the Raft log that it does not know, so a new kind may be
// recorded in the State only from a new format level on (Command.level).
const (
	ProblemUnknown            ProblemKind = iota
	ProblemNotReplaced                    // nobody takes the place of a lost primary; Detail says why
	ProblemWritesFail                     // on the primary; Detail says why
	ProblemCommitsWait                    // for the synchronous standbys Detail, none of which is there
	ProblemAddressUnavailable             // clients cannot connect to a virtual IP; Detail says which, and why
	ProblemCannotServe                    // a member cannot serve clients through a fault of its own; Detail says why
	ProblemSplitBrain                     // two hosts have written on their copies of one disk; Detail says how to end it
	ProblemDiskBehind                     // the disk of a backend that is one server with the primary lacks commits
	ProblemDiskAside                      // a standby has taken the place of the server on two hosts, and this one has what that had
	ProblemImpostor                       // something else streams from a primary with the slot or the name of a standby; Detail says what
	ProblemGuaranteeVoid                  // a server-wide setting keeps commits from waiting as failover.synchronous promises; Detail has the remedy
	ProblemUnprotected                    // commits of a primary wait for nobody although failover.synchronous is on
	ProblemSyncNotInEffect                // failover.synchronous is configured and there is no Guarantee; Detail says why
	ProblemLoopStalled                    // an event loop of a member has just spent a second of CPU time in one turn
	ProblemRecoveryWaits                  // an order to copy a backend anew cannot be carried out; Detail says what it waits for
	ProblemFileFaulty                     // a member's configuration file has the fault Detail
	ProblemLoginRefused                   // a backend does not let the monitor in; Detail: on which members, and why
	ProblemAgentLockedOut                 // a backend runs, and its agent cannot ask it; Detail says why
	ProblemNotStreaming                   // a standby gets no log from the primary Detail
	ProblemNotReplaying                   // a standby gets log and does not replay it; Detail says why
	ProblemReceiverLost                   // the receivers Detail got the log of the last primary, and do not get that of this one
	ProblemDiskFilling                    // Detail: the directory
	ProblemArchiveHole                    // the archive may lack WAL that no server has any more; Detail says which, and what to do
	ProblemArchiveBacklog                 // WAL of an earlier timeline that the agent has kept is not archived; Detail says which, and why
	ProblemArchiveFails                   // Detail: the first file that waits
	ProblemArchiveLate                    // nothing fails, and log waits for the archive for longer than Detail
	ProblemCertificate                    // a member's, which is about to expire; Detail: its file, and when
	ProblemUnprepared                     // something that a failover needs is missing; Detail says what
	ProblemDurability                     // settings allow the loss of acknowledged commits despite synchronous replication; Detail has the remedies
	ProblemCommandLine                    // options on a server's command line override its files; Detail names them
	ProblemRestart                        // a member has to be restarted for the keys Detail of its file
	ProblemServerRestart                  // a backend has to be restarted for its settings Detail
	ProblemNoReaders                      // of the primary, which gets all reads; Detail: why each standby gets none
	ProblemSyncChanged                    // somebody else has set a primary's synchronous_standby_names to Detail
	ProblemSlow                           // a backend answers late; Detail is the evidence

	// Orders of an operator that keep something from working. They are never in State.Problems.
	ProblemPaused
	ProblemFailoverOff
	ProblemDetached
)

// problemForms are the word of each kind, and what people read, with the detail for %s. A note needs nobody.
var problemForms = []struct {
	word, text string
	note       bool
}{
	ProblemUnknown:            {"", "%s", false},
	ProblemNotReplaced:        {"not_replaced", "%s", false},
	ProblemWritesFail:         {"writes_fail", "no client can write: %s", false},
	ProblemCommitsWait:        {"commits_wait", "commits wait for a synchronous standby of %s, and too few are there", false},
	ProblemAddressUnavailable: {"address_unavailable", "clients cannot connect to %s", false},
	ProblemCannotServe:        {"cannot_serve", "it cannot serve clients: %s", false},
	ProblemSplitBrain:         {"split_brain", "split brain: %s", false},
	ProblemDiskBehind:         {"disk_behind", "its disk lacks what was written, and the server cannot do without the other host", false},
	ProblemDiskAside:          {"disk_aside", "a standby has taken its place, and its disk is kept as it was: docs/storage.md has the way back", false},
	ProblemImpostor:           {"impostor", "%s", false},
	ProblemGuaranteeVoid:      {"guarantee_void", "a failover can lose acknowledged commits despite failover.synchronous: %s", false},
	ProblemUnprotected:        {"unprotected", "writes are on no synchronous standby, and a failover waits for this server", false},
	ProblemSyncNotInEffect:    {"synchronous_not_in_effect", "failover.synchronous is configured, but not in effect: %s", false},
	ProblemLoopStalled:        {"loop_stalled", "an event loop has kept its clients waiting for more than a second; that is a bug in pgproxy", false},
	ProblemRecoveryWaits:      {"recovery_waits", "its recovery does not get on: %s", false},
	ProblemFileFaulty:         {"file_faulty", "its configuration file has a fault, the old configuration is in force: %s", false},
	ProblemLoginRefused:       {"login_refused", "it refuses pgproxy's monitor on %s", false},
	ProblemAgentLockedOut:     {"agent_locked_out", "the pgproxy of its host cannot control it: %s", false},
	ProblemNotStreaming:       {"not_streaming", "it does not stream from %s; its log says why", false},
	ProblemNotReplaying:       {"not_replaying", "it does not replay its log: %s", false},
	ProblemReceiverLost:       {"receiver_lost", "since the primary has changed, these receivers do not get its log and may have to be copied again: %s", false},
	ProblemDiskFilling:        {"disk_filling", "the disk of %s is nearly full", false},
	ProblemArchiveHole:        {"archive_hole", "the WAL archive may have a hole, so take a new base backup: %s", false},
	ProblemArchiveBacklog:     {"archive_backlog", "WAL from before the last change of the primary is not archived: %s", false},
	ProblemArchiveFails:       {"archive_fails", "its log is not archived: %s waits, and the server's log says why", false},
	ProblemArchiveLate:        {"archive_late", "its archive is too slow: log has waited for more than %s", false},
	ProblemCertificate:        {"certificate_expires", "its certificate is about to expire: %s", false},
	ProblemUnprepared:         {"unprepared", "missing for a failover: %s", true},
	ProblemDurability:         {"durability", "some acknowledged commits are not protected by synchronous replication: %s", true},
	ProblemCommandLine:        {"command_line", "its command line overrides its configuration files: %s", true},
	ProblemRestart:            {"needs_restart", "its pgproxy has to be restarted for %s", true},
	ProblemServerRestart:      {"server_needs_restart", "PostgreSQL has to be restarted for %s", true},
	ProblemNoReaders:          {"no_readers", "it gets all reads: %s", true},
	ProblemSyncChanged:        {"synchronous_changed", "synchronous_standby_names was set to %s, and pgproxy puts it back", true},
	ProblemSlow:               {"slow", "%s", true},
	ProblemPaused:             {"paused", "nobody can write, because the primary is paused: pgproxy resume", false},
	ProblemFailoverOff:        {"failover_off", "nobody takes the place of a lost primary: pgproxy failover on", false},
	ProblemDetached:           {"detached", "it is not used, and takes no primary's place: pgproxy attach %s", false},
}

// fourthReleaseProblems are the kinds that members of earlier releases do not know.
var fourthReleaseProblems = []ProblemKind{
	ProblemAddressUnavailable, ProblemCannotServe, ProblemSyncNotInEffect, ProblemLoopStalled, ProblemImpostor, ProblemGuaranteeVoid,
	ProblemArchiveHole, ProblemArchiveBacklog, ProblemDurability, ProblemCommandLine,
}

var problemWords = func() (words []string) {
	for _, f := range problemForms {
		words = append(words, f.word)
	}
	return words
}()

// String returns the word that programs read; "" none.
func (k ProblemKind) String() string { return wordOf(problemWords, k) }

// MarshalText writes the word of String.
func (k ProblemKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText reads the word of String.
func (k *ProblemKind) UnmarshalText(text []byte) error {
	return parseWord(k, problemWords, text, "kind of problem")
}

// orderExpected is for how long an order is expected to stay whose operator has not said it. Then it may have been forgotten.
const orderExpected = time.Hour

// Note reports whether a problem needs nobody, or not yet.
func (p Problem) Note(now time.Time) bool {
	if p.Kind < ProblemPaused {
		return problemForms[p.Kind].note
	}
	if p.Until.IsZero() {
		return now.Sub(p.Since) < orderExpected
	}
	return now.Before(p.Until)
}

// Standing returns all that is wrong, the oldest first: also what an operator has ordered.
func (s *State) Standing() []Problem {
	all := slices.Clone(s.Problems)
	if o := s.Outage; o != nil {
		p := Problem{Kind: ProblemWritesFail, Backend: s.LastPrimary(), Detail: o.Why(), Since: o.Since}
		if i := slices.IndexFunc(all, p.Same); i >= 0 && !strings.Contains(p.Detail, all[i].Detail) { // the agent has found another cause
			p.Detail += "; " + all[i].Detail
		}
		all = append(slices.DeleteFunc(all, p.Same), p)
	}
	if g := s.Guarantee; g != nil && !g.Suspended.IsZero() && s.LastPrimary() != "" {
		all = append(all, Problem{Kind: ProblemUnprotected, Backend: s.LastPrimary(), Since: g.Suspended})
	}
	all = slices.Concat(all, s.disksBehind(), s.disksAside())
	if s.Paused != nil {
		p := Problem{Kind: ProblemPaused, Since: s.Paused.Since, Until: s.Paused.Until}
		if s.Outage != nil && p.Until.IsZero() { // clients are being refused, and no operator has announced that
			p.Until = p.Since
		}
		all = append(all, p)
	}
	if s.FailoverOff {
		p := Problem{Kind: ProblemFailoverOff} // for longer than there are events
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

// LocalProblem is what an agent tells of its server. The leader passes over kinds that its program does not know.
type LocalProblem struct {
	Kind   string `json:"kind"`
	Detail string `json:"detail,omitempty"`
}

// Known returns the problems that this program knows.
func (l *Local) Known() (all []Problem) {
	for _, p := range l.Problems {
		var kind ProblemKind
		if kind.UnmarshalText([]byte(p.Kind)) == nil && kind != ProblemUnknown {
			all = append(all, Problem{Kind: kind, Backend: l.Backend, Detail: p.Detail})
		}
	}
	return all
}

// over says that there is no such problem any more.
func (k ProblemKind) over() string {
	switch k {
	case ProblemNotStreaming:
		return "streams again"
	case ProblemLoginRefused:
		return "lets pgproxy's monitor in again"
	case ProblemAgentLockedOut:
		return "lets the pgproxy of its host in again"
	case ProblemNotReplaying:
		return "replays its log again"
	case ProblemArchiveLate:
		return "its archive keeps up again"
	case ProblemRecoveryWaits:
		return "its recovery goes on"
	case ProblemNoReaders:
		return "a standby takes reads again"
	case ProblemWritesFail:
		return "clients can write again"
	case ProblemCommitsWait:
		return "commits wait no longer"
	case ProblemReceiverLost:
		return "no receiver outside of the cluster is missed any more"
	case ProblemSplitBrain:
		return "its split brain is over"
	case ProblemDiskFilling:
		return "its disk has room again"
	case ProblemArchiveFails:
		return "its log is archived again"
	case ProblemCertificate:
		return "its certificate is renewed"
	case ProblemRestart:
		return "its pgproxy has all of its file in force"
	case ProblemServerRestart:
		return "PostgreSQL has all of its settings in force"
	case ProblemSyncChanged:
		return "synchronous_standby_names is as pgproxy has it again"
	case ProblemImpostor:
		return "only its own standbys use their slots and names again"
	case ProblemGuaranteeVoid:
		return "its commits wait for a standby again"
	case ProblemArchiveHole:
		return "the hole in the WAL archive is no longer reported"
	case ProblemArchiveBacklog:
		return "the WAL that it had kept is archived"
	case ProblemDurability:
		return "no setting weakens synchronous replication any more"
	case ProblemCommandLine:
		return "it runs with the settings of its files again"
	case ProblemUnprepared:
		return "nothing is missing for a failover any more"
	case ProblemFileFaulty, ProblemNotReplaced, ProblemSlow, ProblemPaused, ProblemFailoverOff, ProblemDetached, ProblemUnprotected, ProblemDiskBehind,
		ProblemDiskAside, ProblemAddressUnavailable, ProblemCannotServe, ProblemSyncNotInEffect, ProblemLoopStalled, ProblemUnknown:
	}
	return "answers in time again"
}

// Text returns what is wrong as people read it, without whose problem it is.
func (p Problem) Text() string { return p.Kind.text(p.Detail) }

// Key returns what tells p from other problems.
func (p Problem) Key() Problem { return Problem{Kind: p.Kind, Backend: p.Backend, Member: p.Member} }

// Same reports whether q is p, perhaps with another detail.
func (p Problem) Same(q Problem) bool { return p.Key() == q.Key() }

// Problem returns what is wrong with a backend, the worst first where it is more than one; nil nothing.
func (s *State) Problem(backend string) *Problem {
	var worst *Problem
	for i := range s.Problems {
		if p := &s.Problems[i]; p.Backend == backend && (worst == nil || p.Kind < worst.Kind) {
			worst = p
		}
	}
	return worst
}

// Fault returns what is wrong with a member's files; "" nothing of that kind.
func (s *State) Fault(member string, kind ProblemKind) string {
	all := s.Problems
	if s.Format < ThirdRelease {
		all = fileFaults(s.Events)
	}
	for _, p := range all {
		if p.Kind == kind && p.Member == member {
			return p.Detail
		}
	}
	return ""
}

// event returns what tells of a problem, or that it is over.
func (p Problem) event(over bool) Event {
	switch {
	case p.Kind == ProblemFileFaulty && over:
		return Event{Kind: EventFileMended, Backend: p.Member}
	case p.Kind == ProblemFileFaulty:
		return Event{Kind: EventFileFaulty, Backend: p.Member, Reason: p.Detail}
	case over:
		return Event{Kind: EventTroubleOver, Backend: cmp.Or(p.Backend, p.Member), Problem: p.Kind}
	}
	return Event{Kind: EventTrouble, Backend: cmp.Or(p.Backend, p.Member), Problem: p.Kind, Detail: p.Detail}
}

// setProblem notes a problem, or what has become of one. The event of one that goes on has the new detail.
func (e *edit) setProblem(p Problem) {
	i := slices.IndexFunc(e.Problems, p.Same)
	p.Since = e.at
	switch {
	case i < 0:
		e.Problems = append(slices.Clip(e.Problems), p)
	case e.Problems[i].Detail == p.Detail:
		return
	default:
		p.Since = e.Problems[i].Since
		e.Problems = slices.Clone(e.Problems)
		e.Problems[i] = p
	}
	e.addEvent(p.event(false))
}

// endProblem notes that a problem is over.
func (e *edit) endProblem(p Problem) {
	if !slices.ContainsFunc(e.Problems, p.Same) {
		return
	}
	e.dropProblems(p.Same)
	e.addEvent(p.event(true))
}

// dropProblems forgets some, because another event says more.
func (e *edit) dropProblems(which func(Problem) bool) {
	e.Problems = slices.DeleteFunc(slices.Clone(e.Problems), which)
	if len(e.Problems) == 0 {
		e.Problems = nil
	}
}
