package cluster

import "slices"

// This file names the facts about a server from which the rules of docs/dev/safety.md are composed.

// Up reports whether the backend has the status up. b may be nil.
func (b *Backend) Up() bool { return b != nil && b.Status == StatusUp }

// InUseAsStandby reports whether the backend is a standby that is up.
func (b *Backend) InUseAsStandby() bool { return b.Status == StatusUp && b.Role == RoleStandby }

// DownOrDetached reports whether the server is not expected to respond.
func (b *Backend) DownOrDetached() bool { return b.Status == StatusDown || b.Status == StatusDetached }

// Active reports whether the backend is neither detached nor being rebuilt.
func (b *Backend) Active() bool { return b.Status != StatusDetached && b.Status != StatusRecovering }

// Eligible reports whether the backend's record allows it to be the primary: it is active and needs no rebuild.
func (b *Backend) Eligible() bool { return !b.Rebuild && b.Active() }

// EligibleWith is like Eligible, but the agent's report l must also show no unfinished rewind or replay of a restored backup (S9).
func (b *Backend) EligibleWith(l *Local) bool { return b.Eligible() && !l.Marker && !l.Replaying }

// AwaitsRebuild reports whether the backend is marked for a rebuild, which no detach postpones.
func (b *Backend) AwaitsRebuild() bool { return b.Rebuild && b.Status != StatusDetached }

// Rebuilding reports whether the leader has recorded the start of a rebuild, and not its end. b may be nil.
func (b *Backend) Rebuilding() bool { return b != nil && b.Recovery != nil }

// KeepsData reports whether the backend is neither marked for a rebuild nor being rebuilt. It returns false if b is nil.
func (b *Backend) KeepsData() bool { return b != nil && !b.Rebuild && b.Recovery == nil }

// OnTimeline reports whether data with the given system identifier and timeline is on the cluster's timeline. It compares
// only the numbers; see Continues.
func (s *State) OnTimeline(systemID uint64, timeline uint32) bool {
	return systemID == s.SystemID && timeline == s.Timeline
}

// The remaining predicates return false if l is nil, because a missing report proves nothing.

// OwnStandby reports whether the server runs as a standby with the cluster's system identifier.
func (s *State) OwnStandby(l *Local) bool {
	return l.ServerIs(ServerStandby) && l.SystemID == s.SystemID
}

// Describes reports whether l is a report on b.
func (l *Local) Describes(b *Backend) bool { return l != nil && l.Backend == b.Name }

// ServerIs reports whether the server is in one of the given states.
func (l *Local) ServerIs(states ...ServerState) bool {
	return l != nil && slices.Contains(states, l.Server)
}

// IsPrimaryOn reports whether the server runs as a primary on the given timeline.
func (l *Local) IsPrimaryOn(timeline uint32) bool {
	return l.ServerIs(ServerPrimary) && l.Timeline == timeline
}

// StoppedCleanly reports whether the server has written its shutdown checkpoint.
func (l *Local) StoppedCleanly() bool { return l.ServerIs(ServerStopped) && l.Clean }

// Crashed reports whether the server has had no clean shutdown, and is stopped or occupied by a task of its agent.
func (l *Local) Crashed() bool { return l.ServerIs(ServerStopped, ServerBusy) && !l.Clean }

// StillFenced reports whether the agent has demoted its primary (S7), and the server does not run as a primary again.
func (l *Local) StillFenced() bool { return l != nil && l.Fenced && l.Server != ServerPrimary }

// HasWAL reports whether the server is on the given timeline, and has its WAL up to end.
func (l *Local) HasWAL(timeline uint32, end LSN) bool {
	return l != nil && l.Timeline == timeline && l.End >= end
}

// ReportsOn reports whether the progress in l belongs to the operation o.
func (l *Local) ReportsOn(o *Operation) bool { return l != nil && l.Operation == o.ID }

// DetachedFor reports whether the standby has disconnected from the old primary of o, so that its WAL position is final (S5).
func (l *Local) DetachedFor(o *Operation) bool { return l.ReportsOn(o) && l.Detached }
