package pcp

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Outage describes since when and why clients cannot write.
type Outage struct {
	Since    time.Time `json:"since"`
	Cause    string    `json:"cause"`              // empty if the cause is unknown
	Code     string    `json:"code,omitempty"`     // stable name of the cause; empty if the cause was recorded as a text
	SQLState string    `json:"sqlstate,omitempty"` // SQLSTATE of the last failed test write
	Text     string    `json:"text"`               // the cause, or else the SQLSTATE and its meaning
}

// CommitsWait reports whether the cause is that commits wait for a synchronous standby.
func (o *Outage) CommitsWait() bool {
	return cause.Code(o.Code) == cause.CommitsWait || cause.Of(nil, o.Cause).Is(cause.CommitsWait)
}

// withOutage makes an outage visible while the cluster state is stuck and cannot record one. If this member's own
// writes are failing, it returns a copy of s in which Outage describes that failure. Otherwise it returns s itself.
func (d *Deps) withOutage(s *cluster.State, stuck bool, now time.Time) *cluster.State {
	f := d.failure()
	if !stuck || s.Outage != nil || f == nil {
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
	if f := d.Outcome().Failing(); f != nil && f.Began >= timing.OutageAfter && (!f.Silent() || f.Began >= d.Cluster.State().Timers().GiveUp()) {
		return f
	}
	return nil
}

// WritesAvailable reports whether clients can write, as far as this member knows.
func (d *Deps) WritesAvailable() bool {
	return diagnosis.WritesAvailable(d.Cluster.State()) && d.failure() == nil && d.HasMajority()
}

// ServesOnlyReads reports whether the cluster is meant to have no primary, and has a standby that is up.
func (d *Deps) ServesOnlyReads() bool {
	if d.StandbyCluster == nil || !d.StandbyCluster() {
		return false
	}
	s := d.Cluster.State()
	return s.Primary == "" && slices.ContainsFunc(s.Backends, func(b cluster.Backend) bool { return b.Status == cluster.StatusUp })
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
		why = cluster.Reports(reports).CannotServe(d.Member, time.Now(), d.Cluster.State().Timers().GiveUp())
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
