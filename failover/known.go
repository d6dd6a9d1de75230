package failover

import (
	"maps"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Known is when a member learnt of parts of the State, and what earlier reports have said.
type Known struct {
	// PrimaryEpoch is an epoch at which the State had its present primary and timeline.
	// A member that had not applied it when it reported may have looked at that server
	// before it was the primary.
	PrimaryEpoch uint64
	Promoted     time.Time            // that another server has become the primary; zero: not since this member began
	Began        time.Time            // the operation under way
	Phase        time.Time            // the phase and the candidate of that operation
	OldStarts    time.Time            // that a failover was given up for the lost primary to be started again; zero: not since it was lost
	Status       map[string]time.Time // the status of each backend

	Logs map[string]Log // the most that each backend had of the recorded history
	Pace Pace           // of the primary when it last ran

	// Of the leadership that began then:
	Since time.Time
	Runs  map[string]time.Time // since when the agent of each backend has told that its postmaster runs
	Heard time.Time            // when a standby last got something from the primary; zero: none has told
	// Fenced is since when the primary's agent has been reporting a fence, and Resumed when it ceased to. Either may be zero.
	Fenced, Resumed time.Time

	Troubled map[cluster.Problem]time.Time // when each problem last was in Decision.Troubled
	Idle     map[string]Idle               // of those in Decision.Idle

	Gone, Unreached, Stalled map[string]time.Time // since when each standby has been in those of Decision
}

// Idle is since when a standby has got no log.
type Idle struct {
	Since time.Time
	End   cluster.LSN // of its log
}

// Pace is how much log a primary writes.
type Pace struct {
	Backend string
	At      time.Time   // of the last look that counts
	End     cluster.LSN // then
	Second  uint64      // bytes a second since the look before
}

// next returns p after a look at the running primary, or after the same look was reported again.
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

// Log is how far the log of a server went.
type Log struct {
	Timeline uint32
	End      cluster.LSN
	History  []cluster.Fork
}

// Learn returns k after a State was looked at that is not older than the one before.
func (k Known) Learn(before, now *cluster.State, at time.Time) Known {
	if before.Primary != now.Primary || before.Timeline != now.Timeline {
		k.PrimaryEpoch, k.Heard = now.Epoch, time.Time{}
	}
	if was := before.LastPrimary(); was != "" && now.Primary != "" && now.Primary != was {
		k.Promoted = at
	}
	a, b := before.Operation, now.Operation
	another := (a == nil) != (b == nil) || a != nil && a.ID != b.ID
	if another {
		k.Began = at
	}
	if another || a != nil && (a.Phase != b.Phase || a.Candidate != b.Candidate) {
		k.Phase = at
	}
	switch {
	case now.Primary != "":
		k.OldStarts = time.Time{}
	case a != nil && a.Kind == cluster.Failover && (b == nil || b.ID != a.ID):
		k.OldStarts = at
	}
	status := make(map[string]time.Time, len(now.Backends))
	for i := range now.Backends {
		b := &now.Backends[i]
		if old := before.Backend(b.Name); old != nil && old.Status == b.Status {
			status[b.Name] = k.Status[b.Name]
		} else {
			status[b.Name] = at
		}
	}
	k.Status = status
	return k
}

// Decided returns k after Decide.
func (k Known) Decided(d Decision, at time.Time) Known {
	idle := make(map[string]Idle, len(d.Idle))
	for b, end := range d.Idle {
		if idle[b] = k.Idle[b]; idle[b].Since.IsZero() || idle[b].End != end { // from an archive it gets on, too
			idle[b] = Idle{at, end}
		}
	}
	k.Idle, k.Gone, k.Unreached = idle, since(k.Gone, d.Gone, at), since(k.Unreached, d.Unreached, at)
	k.Stalled = since(k.Stalled, d.Stalled, at)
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

// since returns since when those names have been there.
func since(last map[string]time.Time, names []string, at time.Time) map[string]time.Time {
	next := make(map[string]time.Time, len(names))
	for _, name := range names {
		if next[name] = last[name]; next[name].IsZero() {
			next[name] = at
		}
	}
	return next
}

// lastSeen returns how far the members saw the log of the lost primary go. A new leader may have heard nothing from its agent.
// 0: all reach the primary, or nobody knows.
func lastSeen(s *cluster.State, reports map[string]cluster.Reported) cluster.LSN {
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

// heardBy returns when a standby last got something from the primary, by what the members were told by the standbys.
func heardBy(s *cluster.State, reports map[string]cluster.Reported) (last time.Time) {
	for _, r := range reports {
		for i := range r.Probes {
			if p := &r.Probes[i]; p.Backend != s.Primary && p.Evidence != nil && p.Evidence.Heard > 0 && r.At.Add(-p.Evidence.Heard).After(last) {
				last = r.At.Add(-p.Evidence.Heard)
			}
		}
	}
	return last
}

// Hear returns k after the reports to the leader, which is that since then, were looked at. A server that has crashed, or whose
// agent has just begun, reports less log than it has, so the most that it reported counts. But a running primary has only what
// it reports: the snapshot of its host may have been restored. A server that is being rebuilt has nothing.
func (k Known) Hear(s *cluster.State, reports map[string]cluster.Reported, since, at time.Time) Known {
	if !since.Equal(k.Since) {
		k.Since, k.Runs, k.Heard, k.Troubled, k.Idle, k.Gone, k.Unreached = since, nil, time.Time{}, nil, nil, nil, nil
		k.Fenced, k.Stalled = time.Time{}, nil
	}
	k = k.hearFence(s, reports, at)
	logs, runs := make(map[string]Log, len(s.Backends)), make(map[string]time.Time, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		l := reports[b.Agent].Local
		if b.Agent == "" || l != nil && l.Backend != b.Name {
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
		if log, ok := k.Logs[b.Name]; ok && s.Continues(log.Timeline, log.End, log.History) {
			logs[b.Name] = log
		}
		if l != nil && l.SystemID == s.SystemID && s.Continues(l.Timeline, l.End, l.History) &&
			(l.End > logs[b.Name].End || b.Name == s.Primary && l.Server == cluster.ServerPrimary) {
			logs[b.Name] = Log{l.Timeline, l.End, l.History}
			if b.Name == s.Primary && l.Server == cluster.ServerPrimary {
				k.Pace = k.Pace.next(b.Name, reports[b.Agent].At.Add(-l.Age), l.End)
			}
		}
		if b.Name == s.LastPrimary() {
			if end := lastSeen(s, reports); end > logs[b.Name].End {
				logs[b.Name] = Log{s.Timeline, end, s.History}
			}
		}
	}
	if heard := heardBy(s, reports); heard.After(k.Heard) {
		k.Heard = heard
	}
	k.Logs, k.Runs = logs, runs
	return k
}

// hearFence returns k after the report of the primary's agent about a fence.
func (k Known) hearFence(s *cluster.State, reports map[string]cluster.Reported, at time.Time) Known {
	var l *cluster.Local
	if b := s.Backend(s.Primary); b != nil {
		l = reports[b.Agent].Local
	}
	switch fenced := l != nil && l.Fenced && l.Server != cluster.ServerPrimary; {
	case fenced && k.Fenced.IsZero():
		k.Fenced = at
	case !fenced && !k.Fenced.IsZero():
		k.Fenced, k.Resumed = time.Time{}, at
	}
	return k
}
