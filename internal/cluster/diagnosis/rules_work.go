package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// stalledWork finds the work that has stopped advancing. The agent reports a standby's replay itself, with the reason.
func stalledWork(s *Snapshot) (all []Finding) {
	if s.State.Restore != nil {
		return nil
	}
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		if l := s.agent(b); l != nil && l.Work.Stalled() && l.Work.Kind != cluster.WorkReplay && b.Status != cluster.StatusDetached {
			all = append(all, found(Finding{Kind: "work_stalled", Backend: b.Name, Since: s.Now.Add(-l.Work.Idle)}, string(l.Work.Kind)))
		}
	}
	return all
}

// promotableStandbys returns the reports on the standbys that a failover could promote.
func (s *Snapshot) promotableStandbys() (all []*cluster.Local) {
	for _, b := range s.State.Backends {
		if l := s.Reports.RunningStandby(s.State, b.Name); l != nil && b.Preference.Promotable() && s.Managed {
			all = append(all, l)
		}
	}
	return all
}

// crashRecovery finds a primary in crash recovery, and names the command that replaces it.
func crashRecovery(s *Snapshot) []Finding {
	l := s.Reports.RecoveringPrimary(s.State)
	if l == nil || s.State.Restore != nil {
		return nil
	}
	detail := l.DescribeWork() + "; waiting loses nothing"
	if standbys := s.promotableStandbys(); len(standbys) > 0 && s.State.MayInterruptRecovery() {
		proven := s.Reports.HaveAllCommits(s.State)
		best := slices.MinFunc(standbys, func(a, b *cluster.Local) int {
			if proven { // the named standby fetches the WAL that it lacks
				return cmp.Compare(a.ReplayTime, b.ReplayTime)
			}
			return cmp.Or(cmp.Compare(b.End, a.End), cmp.Compare(a.ReplayTime, b.ReplayTime))
		})
		if detail += "; to promote a standby at once, run pgproxy promote " + best.Backend; !proven {
			detail += " --accept-loss"
		} else if len(s.Reports.SlotsLostBy(s.State, best)) > 0 {
			detail += " --lose-slots"
		}
	}
	return []Finding{found(Finding{Kind: "crash_recovery", Backend: l.Backend, Since: s.Now.Add(-l.Work.For)}, detail)}
}

// slowReplay finds that a failover would have to wait for the replay, whichever standby it promoted.
func slowReplay(s *Snapshot) []Finding {
	standbys := s.promotableStandbys()
	if len(standbys) == 0 || s.PauseLimit == 0 || s.State.Operation != nil || s.State.OnDisk(s.State.LastPrimary()) {
		return nil
	}
	best := slices.MinFunc(standbys, func(a, b *cluster.Local) int { return cmp.Compare(a.ReplayTime, b.ReplayTime) })
	if best.ReplayTime <= s.PauseLimit || slices.ContainsFunc(standbys, (*cluster.Local).ReplayJustSlowed) {
		return nil
	}
	return []Finding{found(Finding{Kind: "replay_slow"}, fmt.Sprintf("%s needs about %v", best.Backend, best.ReplayTime.Round(time.Second)))}
}

// laggingStandbys notes the standbys that stay beyond balance.max_lag, unless that is intended or a problem explains it.
func laggingStandbys(s *Snapshot) (all []Finding) {
	if s.CutOff || s.State.UpPrimary() == nil {
		return nil
	}
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		since, lags := s.Lagging[b.Name]
		mayBeDelayed := b.Weight == 0 // only an agent reports recovery_min_apply_delay
		if b.Agent != "" {
			mayBeDelayed = s.agent(b) == nil || s.agent(b).Delayed
		}
		stuck := slices.ContainsFunc(s.State.Problems, func(p cluster.Problem) bool {
			return p.Backend == b.Name && (p.Kind == cluster.ProblemNotStreaming || p.Kind == cluster.ProblemNotReplaying)
		})
		if lags && b.Status == cluster.StatusUp && !mayBeDelayed && !stuck {
			all = append(all, found(Finding{Kind: "standby_lags", Backend: b.Name, Since: since}, ""))
		}
	}
	return all
}

// addVacuumHolds extends the problems of absent standbys whose slots hold back vacuum, and adds one for each slot that
// the primary's agent could not release.
func (s *Snapshot) addVacuumHolds(all []Finding) []Finding {
	primary := s.State.UpPrimary()
	if primary == nil || s.agent(primary) == nil {
		return all
	}
	for _, hold := range s.agent(primary).VacuumHeld {
		absent := slices.IndexFunc(all, func(f Finding) bool {
			return f.Backend == hold.Backend && slices.Contains([]string{"node_down", "detached", "not_streaming", "agent"}, f.Kind)
		})
		if hold.Failed != "" {
			remedy := fmt.Sprintf("%s; bring the standby back, or give up its WAL with SELECT pg_drop_replication_slot('%s') on the primary", hold.Failed, hold.Slot)
			all = append(all, found(Finding{Kind: "vacuum_held", Backend: hold.Backend}, remedy))
		} else if o := s.Observations[hold.Backend]; absent >= 0 && !(o.Ready && o.Streaming) {
			const text = "; its slot holds back vacuum on the primary, until pgproxy ends that in a few minutes"
			all[absent].Text, all[absent].Public = all[absent].Text+text, all[absent].Public+text
		}
	}
	return all
}

// ReplaySeconds returns cluster.Local.ReplayTime by standby, or nil if no agent reports it.
func (s *Snapshot) ReplaySeconds() (all map[string]float64) {
	for i := range s.State.Backends {
		if l := s.agent(&s.State.Backends[i]); l != nil && l.Replayed != 0 {
			if all == nil {
				all = make(map[string]float64)
			}
			all[l.Backend] = l.ReplayTime.Seconds()
		}
	}
	return all
}
