package pcp

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cause"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Outage describes since when and why clients cannot write.
type Outage struct {
	Since    time.Time `json:"since"`
	Cause    string    `json:"cause"`              // empty if the cause is unknown
	Code     string    `json:"code,omitempty"`     // stable name of the cause; members of earlier releases send none
	SQLState string    `json:"sqlstate,omitempty"` // SQLSTATE of the last failed test write
	Text     string    `json:"text"`               // the cause, or else the SQLSTATE and its meaning
}

// CommitsWait reports whether the cause is that commits wait for a synchronous standby.
func (o *Outage) CommitsWait() bool {
	return cause.Code(o.Code) == cause.CommitsWait || cause.Of(nil, o.Cause).Is(cause.CommitsWait)
}

// withOutage makes an outage visible while the cluster state has an older format that cannot record one. Such
// a format stays in use until all members have been upgraded. If this member's own writes are failing, it
// returns a copy of s in which Outage describes that failure. Otherwise, or if the format is new enough, it
// returns s itself.
func (d *Deps) withOutage(s *cluster.State, now time.Time) *cluster.State {
	f := d.failure()
	if s.Format >= cluster.FourthRelease || f == nil {
		return s
	}
	own := *s
	own.Outage = &cluster.Outage{Since: now.Add(-f.Worked), SQLState: f.SQLState}
	return &own
}

// failure returns this member's write failure if it has lasted long enough to be reported, or nil.
func (d *Deps) failure() *cluster.Failure {
	if d.Outcome == nil {
		return nil
	}
	if f := d.Outcome().Failing(); f != nil && f.Began >= cluster.OutageAfter {
		return f
	}
	return nil
}

// WritesAvailable reports whether clients can write, as far as this member knows.
func (d *Deps) WritesAvailable() bool {
	s := d.Cluster.State()
	b := s.Backend(s.Primary)
	fail := slices.ContainsFunc(s.Standing(), func(p cluster.Problem) bool { return p.Kind == cluster.ProblemWritesFail })
	return b != nil && b.Status == cluster.StatusUp && !fail && s.Paused == nil && d.failure() == nil && time.Since(d.LeaseEnd()) < CutOffAfter
}

// ServesOnlyReads reports whether the cluster is meant to have no primary, and has a standby that is up.
func (d *Deps) ServesOnlyReads() bool {
	if d.StandbyCluster == nil || !d.StandbyCluster() {
		return false
	}
	s := d.Cluster.State()
	return s.Primary == "" && slices.ContainsFunc(s.Backends, func(b cluster.Backend) bool { return b.Status == cluster.StatusUp })
}

// limitedServiceNotes returns a note for a standby cluster, and one for each server without WAL positions.
func (d *Deps) limitedServiceNotes(s *cluster.State, now time.Time) (all []cluster.Problem) {
	if d.ServesOnlyReads() {
		all = append(all, cluster.Problem{Kind: cluster.ProblemStandbyCluster, Since: now})
	}
	if d.Observations == nil {
		return all
	}
	observed := d.Observations()
	for _, b := range s.Backends {
		if why := observed[b.Name].NoPositions; why != "" {
			all = append(all, cluster.Problem{Kind: cluster.ProblemNoWALPositions, Backend: b.Name, Detail: why, Since: b.Since})
		}
	}
	return all
}

// OwnFault returns an error if this member cannot serve clients for a reason that may not affect the other
// members.
func (d *Deps) OwnFault(ctx context.Context) error {
	why := d.fault()
	if why == "" && d.refusedByAll() {
		why = "the servers refuse its monitor role"
	}
	if why == "" && d.failure() != nil {
		// Ignore the error. If the leader does not respond, this member has no lease either, and that is
		// reported separately.
		reports, _ := d.Reports(ctx)
		why = cluster.Reports(reports).CannotServe(d.Member, time.Now())
	}
	if why == "" {
		return nil
	}
	return errors.New("this member cannot serve clients: " + why)
}

// refusedByAll reports whether no server is ready and at least one refuses the monitor role's login. This
// member then cannot look up its clients' roles, so it is known to be unusable without waiting for a test
// write to fail.
func (d *Deps) refusedByAll() (refused bool) {
	for _, o := range d.Observations() {
		if o.Ready {
			return false
		}
		refused = refused || o.LoginRefused != ""
	}
	return refused
}

func (d *Deps) fault() string {
	if d.Fault == nil {
		return ""
	}
	return d.Fault()
}

// stallReportedFor is how long an event loop stall remains listed as a problem, so that a Prometheus scrape
// can see it.
const stallReportedFor = time.Minute

// derivedProblems returns the problems that follow from the members' reports and from this member's
// configuration. They are not stored in the cluster state, so they are visible even if the Raft log cannot
// record them.
func (d *Deps) derivedProblems(s *cluster.State, reports cluster.Reports, now time.Time) (all []cluster.Problem) {
	for _, member := range slices.Sorted(maps.Keys(reports)) {
		if why := reports.CannotServe(member, now); why != "" {
			p := cluster.Problem{Kind: cluster.ProblemCannotServe, Member: member, Detail: why, Since: now}
			if f := reports[member].Outcome.Failing(); f != nil {
				p.Since = reports[member].At.Add(-f.Began).Round(time.Second)
			}
			all = append(all, p)
		}
		if r := reports[member]; r.TwoHostsFault != "" && now.Sub(r.At) < staleAfter {
			all = append(all, cluster.Problem{Kind: cluster.ProblemTwoHosts, Member: member, Detail: r.TwoHostsFault, Since: now})
		}
		if r := reports[member]; r.LoopStall > 0 && now.Sub(r.At)+r.LoopStall < stallReportedFor {
			all = append(all, cluster.Problem{Kind: cluster.ProblemLoopStalled, Member: member, Since: r.At.Add(-r.LoopStall).Round(time.Second)})
		}
	}
	all = append(all, reports.PatroniProblems(now)...)
	all = append(all, d.limitedServiceNotes(s, now)...)
	all = append(all, reports.SettingsProblems(s)...)
	all = append(all, reports.KeyProblems(now)...)
	for _, a := range s.Addresses {
		if since, why := reports.Unavailable(a, now); why != nil && now.Sub(since) >= cluster.OutageAfter && s.LastPrimary() != "" {
			all = append(all, cluster.Problem{Kind: cluster.ProblemAddressUnavailable, Detail: a.Address + ": " + why.String(), Since: since.Round(time.Second)})
		}
	}
	if b := s.Backend(s.Primary); b != nil && s.Guarantee == nil && d.Synchronous != nil && d.Synchronous() {
		p := cluster.Problem{Kind: cluster.ProblemSyncNotInEffect, Backend: b.Name, Since: b.Since}
		switch {
		case s.Format < cluster.ThirdRelease:
			p.Detail = "a member has never reported to the leader, or runs an earlier release"
		case reports[b.Agent].Local == nil:
			p.Detail = "the agent of the primary does not report"
		default:
			p.Detail = "the members' configuration files differ, or the agent cannot query the primary"
		}
		all = append(all, p)
	}
	return all
}
