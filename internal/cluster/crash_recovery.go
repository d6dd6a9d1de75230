package cluster

import "slices"

// agent returns the report of the agent of b, or nil if there is none. b may be nil.
func (all Reports) agent(b *Backend) *Local {
	if b == nil {
		return nil
	}
	if l := all[b.Agent].Local; l != nil && l.Backend == b.Name {
		return l
	}
	return nil
}

// RecoveringPrimary returns the report on the last primary if it is in crash recovery outside an operation, and otherwise nil.
func (all Reports) RecoveringPrimary(s *State) *Local {
	l := all.agent(s.Backend(s.LastPrimary()))
	inCrashRecovery := l.ServerIs(ServerStarting) && l.Work.Kind == WorkCrashRecovery
	if !inCrashRecovery || s.Operation != nil {
		return nil
	}
	return l
}

// MayInterruptRecovery reports whether a standby may replace a primary that is in crash recovery. The other host of a
// DRBD disk would have to repeat that recovery.
func (s *State) MayInterruptRecovery() bool {
	return s.Format >= Release130 && !s.OnDisk(s.LastPrimary())
}

// RunningStandby returns the report on a standby that a failover could use, or nil if the named backend is none.
func (all Reports) RunningStandby(s *State, name string) *Local {
	b := s.Backend(name)
	if l := all.agent(b); s.OwnStandby(l) && b.EligibleWith(l) && s.Continues(l.Timeline, l.End, l.History) {
		return l
	}
	return nil
}

// HaveAllCommits reports whether synchronous replication proves that one of the running standbys has every acknowledged
// commit. The failover itself checks their WAL (S5).
func (all Reports) HaveAllCommits(s *State) bool {
	primary := s.Backend(s.LastPrimary())
	missing := slices.DeleteFunc(slices.Clone(s.Sync.Standbys), func(name string) bool { return all.RunningStandby(s, name) != nil })
	enoughRunning := s.Sync.Method != SyncNone && len(missing) < min(s.Sync.Num, len(s.Sync.Standbys))
	commitsWaited := primary != nil && s.Guarantee.AtStake(primary.Name) == "" && !s.weakened(primary)
	return enoughRunning && commitsWaited
}

// weakened reports whether the primary b may have acknowledged commits without its synchronous standbys.
func (s *State) weakened(b *Backend) bool {
	whenLastUp := b.Status != StatusUp && b.Weakened
	return whenLastUp || slices.ContainsFunc(s.Problems, func(p Problem) bool {
		return p.Backend == b.Name && slices.Contains([]ProblemKind{ProblemGuaranteeVoid, ProblemDurability, ProblemImpostor, ProblemSyncChanged}, p.Kind)
	})
}

// SlotsLostBy returns the primary's logical slots that a failover to the given standby may lose. That includes the
// slots which a standby with more WAL lacks, because it is promoted if the fetch of its WAL fails.
func (all Reports) SlotsLostBy(s *State, standby *Local) []SlotCopies {
	return slices.DeleteFunc(all.SlotCopies(s, all.PrimarySlots(s)), func(c SlotCopies) bool {
		return !slices.ContainsFunc(s.Backends, func(b Backend) bool {
			l := all.RunningStandby(s, b.Name)
			if l == nil || slices.Contains(c.Ready, b.Name) {
				return false
			}
			mayWinInstead := l.End > standby.End && b.Preference.Promotable()
			return b.Name == standby.Backend || mayWinInstead
		})
	})
}
