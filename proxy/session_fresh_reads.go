package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/consistency"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// With balance.consistency "cluster", each read on a standby first waits for a new sample of the primary's WAL position,
// and then for the standby to replay it. This file keeps those waits short, and avoids the ones that are not worthwhile.

// freshReads is the state of a session that has waited for such a sample.
type freshReads struct {
	// requested is the last argument of RequestSample in the current call into the core. awaited is that of the current wait.
	requested, awaited replayGoal
	lateAfter          time.Duration // waiting time after which the awaited standby is late; 0 until the primary has answered
	mayLeave           bool          // true if the read goes to the primary as soon as the standby is late
	// primaryBehind is true if the last visibility check has failed, so that the primary may be unable to take the read.
	primaryBehind bool
	// passedCommit is true if a read since the last successful visibility check has ignored a commit in progress.
	passedCommit bool

	batchTime time.Duration // moving average of the time that the session's batches take
	series    consistency.Series
	inSeries  bool // true if series has sent the current read to the primary
}

// replayGoal names a round of sampling whose commits a standby must have. The zero value names none.
type replayGoal struct {
	standby string
	round   uint64
}

// ReadsAllWrites reports whether the session's reads must reflect all earlier commits, including those that
// did not pass through this member.
func (e *sessionEnv) ReadsAllWrites() bool {
	return e.cluster.Consistency() == lb.ConsistencyCluster && !e.session.client.readOnly
}

// lastPossibleWrite is LastWrite for balance.consistency "cluster". Any commit may have completed just now, so
// it returns the next round. While this member has no lease, another primary may be accepting writes that cannot
// be sampled, so no standby qualifies. Nor does one during a commit to the tables, unless they are written so steadily
// that no standby would ever get their reads.
func (e *sessionEnv) lastPossibleWrite(tables lb.Tables) (round uint64) {
	switch {
	case !e.cluster.LeasedNow():
		return core.InFlight
	case tables.Known && len(tables.Buckets) == 0 && !tables.Schema: // no commit can change the result of SELECT 1
		return 0
	}
	if round = e.database.LastWriteTo(tables); round == core.InFlight && e.database.WrittenSteadily(tables, e.time()) {
		round, e.ensureFresh().passedCommit = 0, true
	}
	return max(e.Mark()+1, round)
}

func (e *sessionEnv) ensureFresh() *freshReads {
	if e.fresh == nil {
		e.fresh = new(freshReads)
	}
	return e.fresh
}

// RequestSample implements core.Env.
func (e *sessionEnv) RequestSample(standby string, round uint64) {
	if round == core.InFlight || !e.ReadsAllWrites() {
		e.cluster.Sampler.Request()
		return
	}
	e.ensureFresh().requested = replayGoal{standby, round}
	e.cluster.Sampler.Hurry(standby, round)
}

// worthWaitingFor returns the server for a read that must see all commits, and that would run on the given standby
// otherwise. The result is "" for the primary.
func (e *sessionEnv) worthWaitingFor(standby string, hint lb.Target) string {
	switch primary := e.cluster.Availability(); {
	case !primary.Leased():
		return ""
	case primary != upstream.PrimaryOpen:
		return standby
	case e.cluster.Sampler.Stalled():
		return ""
	}
	r, now := e.cluster.Routing.Load(), e.time()
	sharesWithPrimary := r.PrimaryWeight > 0 && hint != lb.ToStandby && e.redirectTarget == ""
	if f := e.fresh; f != nil && sharesWithPrimary && f.series.OnPrimary(now) && e.cluster.Settings().Balance.Mode == lb.ModeStatement {
		f.inSeries = true
		return ""
	}
	if !e.cluster.LateStandbys.Has(standby, now) {
		return standby
	}
	other := slices.IndexFunc(r.Standbys, func(c lb.Candidate) bool {
		return e.takesReads(c.Name) && !e.cluster.LateStandbys.Has(c.Name, now)
	})
	if sharesWithPrimary || e.redirectTarget == standby || other < 0 {
		return ""
	}
	return r.Standbys[other].Name
}

// answered records that the server in slot has completed a batch, which took the given time.
func (f *freshReads) answered(slot core.Slot, now int64, took time.Duration) {
	f.batchTime = (3*cmp.Or(f.batchTime, took) + took) / 4
	switch {
	case slot == core.Standby:
		f.series.RanOnStandby(now, took)
	case f.inSeries:
		f.series.RanOnPrimary(took)
	}
	f.inSeries = false
}
