package cluster

import (
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// ErrNoVerdict is returned by a write probe whose login was rejected for a reason that does not affect
// clients.
var ErrNoVerdict = errors.New("the write probe could not be made")

// Outcome is a member's observation of whether logins and commits through it succeed. It is part of a Report, so its times
// are ages at the moment of the report.
type Outcome struct {
	// Committed is the age of the last successful write probe, or 0 if there was none.
	Committed time.Duration `json:"committed,omitempty"`
	// Assumed is true if the write probe that Committed refers to was only assumed to succeed. Its login was
	// rejected for a reason that does not affect clients, or the server was too busy for another session but
	// kept serving the member's clients. Such a probe does not prove that commits succeed.
	Assumed bool `json:"assumed,omitempty"`
	// Probing is the age of the running write probe, or 0 if there is none.
	Probing time.Duration `json:"probing,omitempty"`
	// Served is the age of the last login or statement that the member completed for a client, or 0 if there was none.
	Served time.Duration `json:"served,omitempty"`
	// Arrived is the age of the last connection of a client from another host, or 0 if there was none.
	Arrived time.Duration `json:"arrived,omitempty"`
	// Wrote is the age of the last INSERT, UPDATE or DELETE that a client completed, or 0 if there was none.
	Wrote time.Duration `json:"wrote,omitempty"`
	// Failure is the current or most recent failure, or nil if there has been none.
	Failure *Failure `json:"failure,omitempty"`
}

// Failure is a period in which a member cannot commit on the primary. It never contains an error message.
type Failure struct {
	Worked time.Duration `json:"worked"` // time since writes were last known to work
	Began  time.Duration `json:"began"`  // time since the member first failed to write
	// Ended is the time since the first commit after the failure. It is 0 while the failure lasts.
	Ended time.Duration `json:"ended,omitempty"`
	Step  WriteStep     `json:"step"` // step at which the last attempt failed

	// The remaining fields describe the write probes that have failed on one primary. They are zero if there were none.
	Backend  string        `json:"backend,omitempty"`
	Timeline uint32        `json:"timeline,omitempty"`
	Probed   time.Duration `json:"probed,omitempty"`   // time since the first failed probe began
	SQLState string        `json:"sqlstate,omitempty"` // last SQLSTATE that the server sent
	Hangs    bool          `json:"hangs,omitempty"`    // the last probe got no response in time
	Stuck    time.Duration `json:"stuck,omitempty"`    // how long probes have been hanging after their login
	Storage  bool          `json:"storage,omitempty"`  // the server reported that it cannot write its files
	// Certificate is true if the last probe failed because the member could not verify the server's certificate.
	Certificate bool `json:"certificate,omitempty"`
	// LSN is the WAL position of the probe's write, if the probe is waiting for its commit.
	LSN LSN `json:"lsn,omitempty"`
}

// WriteStep is the step at which an attempt to write failed.
type WriteStep string

// The steps at which a write can fail. The first three involve no probe, because the member already knows
// that it must not use the primary.
const (
	StepNoLease   WriteStep = "no_lease"
	StepNoPrimary WriteStep = "no_primary"
	StepPaused    WriteStep = "paused"
	StepLogin     WriteStep = "login"
	StepWrite     WriteStep = "write"
	StepCommit    WriteStep = "commit"
)

// Probed reports whether the step is part of a write probe.
func (s WriteStep) Probed() bool { return s == StepLogin || s == StepWrite || s == StepCommit }

// Failing returns the current failure. It returns nil if writes succeed or the member runs an earlier
// release.
func (o *Outcome) Failing() *Failure {
	if o == nil || o.Failure == nil || o.Failure.Ended > 0 {
		return nil
	}
	return o.Failure
}

// settled reports whether the member's writes have not failed within timing.WritesSettled.
func (o *Outcome) settled() bool { return o.Failure == nil || o.Failure.Ended >= timing.WritesSettled }

// Silent reports whether a silence could explain the failure, because nothing has refused the write.
func (f *Failure) Silent() bool {
	unanswered := f.Step.Probed() && f.SQLState == "" && !f.Certificate
	return f.Step == StepNoLease || unanswered
}

// LoginRefused reports whether the server rejects the member's credentials.
func (f *Failure) LoginRefused() bool {
	return f.Step == StepLogin && !f.Hangs && pgerrcode.IsInvalidAuthorizationSpecification(f.SQLState)
}

// Reports holds the latest report of each member, by member name.
type Reports map[string]Reported

// Stale reports whether the report is outdated.
func (r Reported) Stale(now time.Time) bool { return now.Sub(r.At) >= timing.StaleReport }

// CannotServe returns the reason why a member cannot serve clients, or "" if none is known. The reason is the
// member's own Report.Fault, Closed or TurnsAway, a lasting rejection of its monitor role, or a lasting failure of its write
// probes or its requests to Patroni while another member can write. A Silent failure must also have lasted for patience.
func (all Reports) CannotServe(member string, now time.Time, patience time.Duration) string {
	r := all[member]
	if r.Stale(now) {
		return ""
	}
	if r.Fault != "" {
		return r.Fault
	}
	if r.Closed {
		return ClosedText
	}
	if r.TurnsAway {
		return "it does not reach the primary"
	}
	if all.aloneWithoutPatroni(member, now) {
		return "it cannot confirm Patroni's leader, while other members can"
	}
	f := r.Outcome.Failing()
	switch {
	case f == nil || !f.Step.Probed() || f.Probed < timing.OutageAfter:
		return ""
	case f.Silent() && f.Probed < patience:
		return ""
	case f.LoginRefused():
		return f.Backend + " refuses this member's monitor role"
	case f.Hangs && f.Probed < timing.WriteProbeHangs:
		return ""
	case !f.Hangs && affectsAllMembers(f.SQLState):
		return ""
	case !all.othersWrite(member, r.At.Add(-f.Probed), now):
		return ""
	}
	return "its " + string(f.Step) + " on " + f.Backend + " fails, while other members can write"
}

// affectsAllMembers reports whether a SQLSTATE is caused by the server's load, locks or state. Such an error
// says nothing about the member that gets it, even if another member happens to succeed.
func affectsAllMembers(code string) bool {
	loadOrLocks := pgerrcode.IsInsufficientResources(code) || code == pgerrcode.LockNotAvailable
	serverState := pgerrcode.IsOperatorIntervention(code) || code == pgerrcode.ReadOnlySQLTransaction
	return loadOrLocks || serverState
}

// othersWrite reports whether another member has committed after the given time. A member that recovered less
// than timing.WritesSettled ago does not count.
func (all Reports) othersWrite(member string, after, now time.Time) bool {
	for name, r := range all {
		writes := r.ProvesCommitAfter(after) && r.Outcome.settled()
		if name != member && !r.Stale(now) && writes {
			return true
		}
	}
	return false
}

// CommittedAfter reports whether a write probe of the member has succeeded after t, and none has failed since.
func (r Reported) CommittedAfter(t time.Time) bool {
	o := r.Outcome
	lastSucceeded := o != nil && o.Failing() == nil && o.Committed > 0
	return lastSucceeded && r.At.Add(-o.Committed).After(t)
}

// ProvesCommitAfter is like CommittedAfter, but does not count a write probe that was only assumed to succeed.
func (r Reported) ProvesCommitAfter(t time.Time) bool {
	return r.CommittedAfter(t) && !r.Outcome.Assumed
}

// Unavailable returns since when and why clients cannot connect to a virtual IP. The cause is nil if they
// can connect.
func (all Reports) Unavailable(a Address, now time.Time) (since time.Time, why *cause.Cause) {
	r, ok := all[a.Holder]
	switch {
	case a.Holder == "":
		return a.Since, &cause.Cause{Code: cause.NoHolder}
	case !ok:
		return now, nil // the holder has not reported to a new leader yet
	case now.Sub(r.At) >= timing.StaleReport:
		return r.At, &cause.Cause{Code: cause.HolderUnreachable, Member: a.Holder}
	}
	if l := r.Link(a.Address); l != nil && l.Missing > 0 {
		why = &cause.Cause{Code: cause.AddressNotAdded, Member: a.Holder}
		if l.Foreign != "" {
			why = &cause.Cause{Code: cause.AddressInUse}
		}
		return r.At.Add(-l.Missing), why
	}
	return all.Unreached(a, now)
}

// Unreached returns since when and why a majority of the members cannot connect to a virtual IP. The cause
// is nil if there is no such failure. The time is never earlier than the arrival of the holder's last
// client, because clients may get through even if the other members do not.
func (all Reports) Unreached(a Address, now time.Time) (since time.Time, why *cause.Cause) {
	var names []string
	for name, r := range all {
		i := slices.IndexFunc(r.Unreached, func(u Unreached) bool { return u.Address == a.Address && u.Holder == a.Holder })
		if i >= 0 && now.Sub(r.At) < timing.StaleReport {
			names = append(names, name)
			since = slices.MaxFunc([]time.Time{since, r.At.Add(-r.Unreached[i].For)}, time.Time.Compare)
		}
	}
	if len(names) < max(2, len(all)/2+1) {
		return now, nil
	}
	if holder := all[a.Holder]; holder.lastClient() > 0 {
		if holder.lastClient() < time.Second {
			return now, nil
		}
		since = slices.MaxFunc([]time.Time{since, holder.At.Add(-holder.lastClient())}, time.Time.Compare)
	}
	slices.Sort(names)
	return since, &cause.Cause{Code: cause.AddressUnreached, Members: names, Member: a.Holder}
}

// lastClient returns the age of the last sign that new clients reach the member, or 0 if there is none.
func (r Report) lastClient() time.Duration {
	if r.Outcome == nil {
		return 0
	}
	return r.Outcome.Arrived
}

// Unreached describes a virtual IP to which a member cannot connect.
type Unreached struct {
	Address string        `json:"address"`
	Holder  string        `json:"holder"`
	For     time.Duration `json:"for"`
}

// Link returns the member's Link for a virtual IP, or nil if the address is not in the member's
// configuration.
func (r Report) Link(address string) *Link {
	for i := range r.Links {
		if r.Links[i].Address == address {
			return &r.Links[i]
		}
	}
	return nil
}
