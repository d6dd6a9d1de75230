package failover

import (
	"maps"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Known is a member's memory between calls of Decide. It holds the times at which the member saw parts of the
// State change, and data from earlier reports. It is not replicated.
type Known struct {
	// PrimaryEpoch is an epoch at which the State had its current primary and timeline. A report with a lower
	// epoch may contain a probe from before that server became the primary.
	PrimaryEpoch uint64
	Promoted     time.Time // when another server last became the primary; zero if not since this member started
	Began        time.Time // when the current operation began
	Phase        time.Time // when the phase or candidate of the operation last changed
	// Received is when the WAL of a standby last grew. During an operation, only its target counts.
	Received time.Time
	// Fetching is when a limited catch-up (cluster.CatchUp.Limited) of the current operation expires. It is zero if none has begun.
	Fetching time.Time
	// OldStarts is when a failover was aborted to let the lost primary restart. It is zero if none was
	// aborted since the cluster last had a primary.
	OldStarts time.Time
	Status    map[string]time.Time // when each backend got its current status

	// PrimaryServer identifies the server that was last seen as the recorded primary.
	PrimaryServer ServerIdentity

	// Logs holds the highest WAL position that each backend is known to have had on the cluster's timeline
	// history.
	Logs map[string]Log
	// Streamed holds the highest WAL position that each standby has reported as received from the primary of
	// the cluster's timeline.
	Streamed map[string]cluster.LSN
	Pace     Pace // WAL rate of the primary when it last ran

	// Since is the start of this member's leadership. The fields below, except Resumed, are reset when it
	// changes.
	Since time.Time
	Runs  map[string]time.Time // since when each backend's agent has been reporting a running postmaster
	Heard time.Time            // when a standby last received a message from the primary; zero if unknown
	// Fenced is when the primary's agent began to report that the server is fenced, that is, restarted as a
	// standby for lack of a majority. Resumed is when the agent stopped reporting that. Either may be zero.
	Fenced, Resumed time.Time

	// Flushed is like State.Marks.Flushed, but includes the positions that are not recorded yet.
	Flushed map[string]cluster.LSN

	// Troubled holds the time at which Decide last observed each problem.
	Troubled map[cluster.Problem]time.Time
	// Idle has an entry for each standby that is up but not streaming from the primary.
	Idle map[string]Idle

	// These maps hold, by standby name, the time since which a synchronous standby has not been streaming
	// (Gone), a majority has not reached a synchronous standby (Unreached), or a connected standby has
	// confirmed no WAL (Stalled).
	Gone, Unreached, Stalled map[string]time.Time
	// Ahead holds the time since which each standby has seemed to have more WAL than the primary.
	Ahead map[string]time.Time
}

// Idle records since when a standby has received no WAL.
type Idle struct {
	Since time.Time
	End   cluster.LSN // end of the standby's WAL
}

// Pace is the rate at which a primary writes WAL.
type Pace struct {
	Backend string
	At      time.Time   // time of the last sample
	End     cluster.LSN // end of the WAL at that time
	Second  uint64      // bytes per second between the last two samples
}

// next returns p updated with a sample of the primary's WAL position. It ignores a sample that is less than
// half a second newer than the last one, such as a repeated report of the same inspection.
func (p Pace) next(backend string, at time.Time, end cluster.LSN) Pace {
	since := at.Sub(p.At)
	switch {
	case backend != p.Backend || end < p.End:
		return Pace{Backend: backend, At: at, End: end}
	case since < time.Second/2:
		return p
	}
	return Pace{backend, at, end, uint64(float64(end-p.End) / since.Seconds())}
}

// Log is the end of a server's WAL, together with its timeline and timeline history.
type Log struct {
	Timeline uint32
	End      cluster.LSN
	History  []cluster.Fork
}

// Learn returns k updated for a change of the State from before to now. now must not be older than before.
func (k Known) Learn(before, now *cluster.State, at time.Time) Known {
	if before.Primary != now.Primary || before.Timeline != now.Timeline {
		k.PrimaryEpoch, k.Heard = now.Epoch, time.Time{}
	}
	if before.Timeline != now.Timeline || before.SystemID != now.SystemID {
		k.Streamed, k.Flushed = nil, nil
	}
	if was := before.LastPrimary(); was != "" && now.Primary != "" && now.Primary != was {
		k.Promoted = at
	}
	a, b := before.Operation, now.Operation
	inOperation := a != nil || b != nil
	if inOperation && !sameOperation(a, b) {
		k.Began, k.Fetching = at, time.Time{}
	}
	limitedCatchUp := b != nil && b.CatchUp != nil && b.CatchUp.Limited
	if limitedCatchUp && k.Fetching.IsZero() {
		k.Fetching = at.Add(fetchLimit(b.CatchUp))
	}
	if inOperation && !sameStep(a, b) {
		k.Phase = at
	}
	switch {
	case now.Primary != "":
		k.OldStarts = time.Time{}
	case a.Is(cluster.Failover) && !sameOperation(a, b):
		k.OldStarts = at
	}
	status := make(map[string]time.Time, len(now.Backends))
	for i := range now.Backends {
		b := &now.Backends[i]
		restarts := now.Restarting(b.Name) && !before.Restarting(b.Name) // the standby may have been waiting already
		if old := before.Backend(b.Name); old != nil && old.Status == b.Status && !restarts {
			status[b.Name] = k.Status[b.Name]
		} else {
			status[b.Name] = at
		}
	}
	k.Status = status
	return k
}

// Decided returns k updated with the result of Decide, so that the next call knows how long each problem and
// each idle, stalled or missing standby has been observed.
func (k Known) Decided(d Decision, at time.Time) Known {
	idle := make(map[string]Idle, len(d.Idle))
	for b, end := range d.Idle {
		// Restart the idle time if the standby's WAL has grown. A standby that restores WAL from the archive
		// is making progress even though it does not stream.
		if idle[b] = k.Idle[b]; idle[b].Since.IsZero() || idle[b].End != end {
			idle[b] = Idle{at, end}
		}
	}
	k.Idle, k.Gone, k.Unreached = idle, trackSince(k.Gone, d.Gone, at), trackSince(k.Unreached, d.Unreached, at)
	k.Stalled, k.Ahead = trackSince(k.Stalled, d.Stalled, at), trackSince(k.Ahead, d.Ahead, at)
	if len(d.Troubled) == 0 {
		return k
	}
	if k.Troubled = maps.Clone(k.Troubled); k.Troubled == nil {
		k.Troubled = map[cluster.Problem]time.Time{}
	}
	for _, problem := range d.Troubled {
		k.Troubled[problem] = at
	}
	return k
}

// trackSince returns a map from each of names to the time since which it has been listed. last is the
// previous result. A name keeps its time from last, and a new name gets the time at.
func trackSince(last map[string]time.Time, names []string, at time.Time) map[string]time.Time {
	next := make(map[string]time.Time, len(names))
	for _, name := range names {
		if next[name] = last[name]; next[name].IsZero() {
			next[name] = at
		}
	}
	return next
}

// lastSeenWALEnd returns the highest WAL position that the members saw on the primary before they lost
// contact with it. A new leader needs this because it may have no report from the primary's agent. It returns
// 0 if all members reach the primary or none knows a position.
func lastSeenWALEnd(s *cluster.State, reports map[string]cluster.Reported) cluster.LSN {
	var end cluster.LSN
	for _, r := range reports {
		for i := range r.Probes {
			if v := &r.Probes[i]; v.Backend == s.LastPrimary() && !v.Ready && v.Timeline == s.Timeline {
				end = max(end, v.LSN)
			}
		}
	}
	return end
}

// lastWALMessage returns when a standby last received a message from the primary, according to the members'
// probes of the standbys.
func lastWALMessage(s *cluster.State, reports map[string]cluster.Reported) (last time.Time) {
	for _, r := range reports {
		for i := range r.Probes {
			p := &r.Probes[i]
			standbyHeard := p.Backend != s.Primary && p.Evidence.Heard > 0
			if standbyHeard && r.At.Add(-p.Evidence.Heard).After(last) {
				last = r.At.Add(-p.Evidence.Heard)
			}
		}
	}
	return last
}

// Hear returns k updated with the members' reports. since is the start of this member's leadership.
//
// Hear keeps the highest WAL position that each server has reported, because a crashed server or a newly
// started agent reports less WAL than the server has. For a running primary it uses the latest position
// instead, because the host may have been restored from a snapshot. It forgets the position of a server that
// is being rebuilt.
func (k Known) Hear(s *cluster.State, reports map[string]cluster.Reported, since, at time.Time) Known {
	if !since.Equal(k.Since) {
		k.Since, k.Runs, k.Heard, k.Troubled, k.Idle, k.Gone, k.Unreached = since, nil, time.Time{}, nil, nil, nil, nil
		k.Fenced, k.Stalled, k.Ahead, k.Flushed = time.Time{}, nil, nil, nil
	}
	k.Flushed = cluster.Reports(reports).Flushed(s, k.Flushed)
	k = k.trackFence(s, reports, at).trackPrimaryServer(s, reports)
	logs, runs := make(map[string]Log, len(s.Backends)), make(map[string]time.Time, len(s.Backends))
	streamed := make(map[string]cluster.LSN, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		l := reports[b.Agent].Local
		if b.Agent == "" || !l.Describes(b) {
			l = nil
		}
		if l != nil && l.Postmaster == cluster.PostmasterRunning {
			if runs[b.Name] = k.Runs[b.Name]; runs[b.Name].IsZero() {
				runs[b.Name] = at
			}
		}
		if b.Status == cluster.StatusRecovering {
			continue
		}
		if streamed[b.Name] = k.Streamed[b.Name]; l != nil && l.SystemID == s.SystemID && l.Timeline == s.Timeline {
			streamed[b.Name] = max(streamed[b.Name], l.Streamed)
		}
		if log, ok := k.Logs[b.Name]; ok && s.Continues(log.Timeline, log.End, log.History) {
			logs[b.Name] = log
		}
		if l != nil && l.SystemID == s.SystemID && s.Continues(l.Timeline, l.End, l.History) {
			runningPrimary := b.Name == s.Primary && l.Server == cluster.ServerPrimary
			if runningPrimary || l.End > logs[b.Name].End {
				logs[b.Name] = Log{l.Timeline, l.End, l.History}
			}
			if runningPrimary {
				k.Pace = k.Pace.next(b.Name, reports[b.Agent].At.Add(-l.Age), l.End)
			}
		}
		if b.Name == s.LastPrimary() {
			if end := lastSeenWALEnd(s, reports); end > logs[b.Name].End {
				logs[b.Name] = Log{s.Timeline, end, s.History}
			}
		}
	}
	if heard := lastWALMessage(s, reports); heard.After(k.Heard) {
		k.Heard = heard
	}
	for name, log := range logs {
		awaited := s.Operation == nil || name == s.Operation.Target
		if name != s.LastPrimary() && awaited && log.End > k.Logs[name].End {
			k.Received = at
		}
	}
	k.Logs, k.Runs, k.Streamed = logs, runs, streamed
	return k
}

// trackPrimaryServer returns k with PrimaryServer updated from the newest probe that found the recorded
// primary running as a primary on the recorded timeline.
func (k Known) trackPrimaryServer(s *cluster.State, reports map[string]cluster.Reported) Known {
	if b := s.Backend(s.Primary); b != nil {
		if o, ok := cluster.Reports(reports).LastReady(b); ok && o.Role == cluster.RolePrimary && s.OnTimeline(o.SystemID, s.TimelineFor(o)) {
			k.PrimaryServer = identityOf(o)
		}
	}
	return k
}

// trackFence returns k with Fenced and Resumed updated from the report of the primary's agent.
func (k Known) trackFence(s *cluster.State, reports map[string]cluster.Reported, at time.Time) Known {
	var l *cluster.Local
	if b := s.Backend(s.Primary); b != nil {
		l = reports[b.Agent].Local
	}
	switch fenced := l.StillFenced(); {
	case fenced && k.Fenced.IsZero():
		k.Fenced = at
	case !fenced && !k.Fenced.IsZero():
		k.Fenced, k.Resumed = time.Time{}, at
	}
	return k
}
