package failover

import (
	"cmp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// manageLogicalSlots records the primary's logical slots and their losses, and chooses the standbys that the consumers
// of protected slots wait for (S13).
func manageLogicalSlots(p *pass) {
	old, primary := cmp.Or(p.state.Logical, new(cluster.Logical)), p.state.UpPrimary()
	l := p.agentReport(primary)
	reportsSlots := l.ServerIs(cluster.ServerPrimary) && l.Logical != nil && l.Logical.Timeline == p.state.Timeline
	switch {
	case p.state.Operation.BarrierBegun():
		return
	case !p.managed() && len(old.Slots) > 0:
		// The slots stay in the record without protection. A later failover then drops the standbys' copies.
		next := &cluster.Logical{Mode: old.Mode, ID: old.ID, Lost: old.Lost}
		for _, name := range old.Names() {
			next.Slots = append(next.Slots, cluster.LogicalSlot{Name: name})
		}
		p.propose(cluster.Command{Kind: cluster.KindLogical, Logical: next})
		return
	case !p.managed() || !reportsSlots:
		return
	case p.state.Logical == nil && len(l.Logical.Slots) == 0:
		return
	}
	next := p.reportedSlots(old, l.Logical)
	if next.Protects() {
		next.Standbys = p.awaitedStandbys(old, l)
		// The standbys of a failing primary receive no WAL. Removing them would lose the slots in the failover.
		if len(old.Holders) > 0 && p.aboutToBeReplaced(primary) {
			next.Standbys = old.Standbys
		}
		next.Holders = slices.DeleteFunc(slices.Clone(old.Holders), func(name string) bool {
			return l.Logical.Lapsed || !slices.Contains(next.Standbys, name) || !p.keepsWAL(l, p.state.Backend(name))
		})
	}
	added := slices.ContainsFunc(next.Slots, func(s cluster.LogicalSlot) bool { return s.Protected && !old.Slot(s.Name).Protected })
	switch {
	case added || !slices.Equal(next.Standbys, old.Standbys) || !slices.Equal(next.Holders, old.Holders):
		next.ID = max(old.ID, p.state.Epoch) + 1
	case l.Logical.InForce == old.ID && len(next.Standbys) > 0:
		next.Holders = slices.DeleteFunc(slices.Clone(next.Standbys), func(name string) bool { return !p.keepsWAL(l, p.state.Backend(name)) })
		for i := range next.Slots {
			next.Slots[i].Held = next.Slots[i].Protected
		}
	}
	p.propose(cluster.Command{Kind: cluster.KindLogical, Logical: next})
}

// slotMode returns the mode for a primary with the report r. Below Release160, a leader with release 1.5.0 would undo the
// default.
func (p *pass) slotMode(r *cluster.LogicalReport) cluster.SlotMode {
	switch {
	case p.state.OnDisk(p.state.Primary): // the slots move with the DRBD disk
		return cluster.SlotsOff
	case p.in.LogicalSlots == "" && r.CanCopy && p.state.Format >= cluster.Release160:
		return cluster.SlotsAll
	}
	return p.in.LogicalSlots
}

// reportedSlots returns a record with the slots in the primary's report, and with the losses that the report shows.
// A slot that disappears from the same primary was dropped by its owner, which is no loss.
func (p *pass) reportedSlots(old *cluster.Logical, r *cluster.LogicalReport) *cluster.Logical {
	next := &cluster.Logical{Mode: p.slotMode(r), ID: old.ID, Lost: old.Lost}
	for _, s := range r.Slots {
		if protected := s.Failover && next.Mode != cluster.SlotsOff; !s.Invalid {
			next.Slots = append(next.Slots, cluster.LogicalSlot{Name: s.Name, Protected: protected, Held: protected && old.Slot(s.Name).Held})
		}
	}
	for _, s := range old.Slots {
		exists := slices.ContainsFunc(r.Slots, func(own cluster.SlotState) bool { return own.Name == s.Name })
		own := r.Valid(s.Name)
		invalidated := own == nil && exists
		missingOnNewPrimary := own == nil && old.Unchecked
		recreated := own != nil && old.Copied && !own.Synced
		if invalidated || missingOnNewPrimary || recreated {
			next.Lose(cluster.LostSlot{Name: s.Name, Timeline: p.state.Timeline, Invalidated: !old.Unchecked})
		}
	}
	return next
}

// awaitedStandbys returns the standbys that consumers should wait for: those that stream and can be promoted.
func (p *pass) awaitedStandbys(old *cluster.Logical, primary *cluster.Local) []string {
	listed := func(b *cluster.Backend) bool { return slices.Contains(old.Standbys, b.Name) }
	streams := func(b *cluster.Backend) bool {
		if !p.keepsWAL(primary, b) {
			return false
		}
		brieflyAbsent := listed(b) && !slices.Contains(primary.Logical.Gone, b.Name)
		return slices.Contains(primary.Logical.Streaming, b.Name) || brieflyAbsent
	}
	return p.chooseAwaited(p.state.Primary, streams, listed)
}

// chooseAwaited returns the standbys of primary that stream and can be promoted. With strict replication the result is
// empty only if the cluster has no standby. The second choice is then a standby that cannot be promoted, because a
// failover fetches its WAL, and the third choice is one that is listed already.
func (p *pass) chooseAwaited(primary string, streams, listed func(*cluster.Backend) bool) (names []string) {
	choices := []func(*cluster.Backend) bool{func(b *cluster.Backend) bool { return streams(b) && b.Preference.Promotable() }}
	if g := p.state.Guarantee; g != nil && g.Rule.Strict && p.state.StrictSuspended.IsZero() {
		choices = append(choices, streams, listed, func(*cluster.Backend) bool { return true })
	}
	for _, fits := range choices {
		for i := range p.state.Backends {
			if b := &p.state.Backends[i]; b.Name != primary && b.Agent != "" && fits(b) {
				names = append(names, b.Name)
			}
		}
		if len(names) > 0 {
			break
		}
	}
	return names
}

// keepsWAL reports whether the WAL that is confirmed through the slot of b would be available to a failover. b may be
// nil.
func (p *pass) keepsWAL(primary *cluster.Local, b *cluster.Backend) bool {
	posesAsIt := func(i cluster.Impostor) bool { return i.Backend == b.Name && !i.Pending }
	return b.KeepsData() && b.Status != cluster.StatusDetached && !slices.ContainsFunc(primary.Impostors, posesAsIt)
}

// planSlots returns what the promotion of candidate does with the logical slots, or nil if there are none.
func (p *pass) planSlots(candidate string) *cluster.SlotPlan {
	record, o := p.state.Logical, p.state.Operation
	if record == nil {
		return nil
	}
	plan, protects := new(cluster.SlotPlan), false
	if record.Mode != cluster.SlotsOff { // the candidate may still have its copy of a slot that an earlier failover has lost
		plan.Lose = record.LostNames(func(s cluster.LostSlot) bool { return s.Drop && record.Slot(s.Name).Name == "" })
	}
	for _, s := range record.Slots {
		if p.slotSurvives(s, candidate) {
			protects = protects || s.Protected
		} else {
			plan.Lose = append(plan.Lose, s.Name)
		}
	}
	if protects {
		plan.Standbys = p.chooseAwaited(candidate, func(b *cluster.Backend) bool {
			rejoins := b.Name == o.Old && o.Kind == cluster.Switchover
			return p.mayBecomePrimary(b) || rejoins
		}, func(b *cluster.Backend) bool { return record.Holds(b.Name) })
	}
	return plan
}

// slotSurvives reports whether the candidate of the current operation may keep its copy of a logical slot (S13).
func (p *pass) slotSurvives(s cluster.LogicalSlot, candidate string) bool {
	switch o := p.state.Operation; {
	case p.state.Logical.Mode == cluster.SlotsOff || candidate == o.Old:
		return true
	case !s.Protected:
		return false
	case o.Kind.Planned(): // The target of a switchover has all WAL.
		return true
	}
	return s.Held && p.hasConsumedWAL(candidate)
}

// hasConsumedWAL reports whether the named candidate of a failover has all WAL of one of Logical.Holders.
func (p *pass) hasConsumedWAL(name string) bool {
	reported := p.detachedCandidates(p.state.Operation)
	i := slices.IndexFunc(reported, func(c candidate) bool { return c.name == name })
	return i >= 0 && slices.ContainsFunc(reported, func(h candidate) bool {
		intactHolder := p.state.Logical.Holds(h.name) && !h.rebuilding && !p.lostFlushedWAL(h)
		return intactHolder && reported[i].hasWALOf(h)
	})
}

// readyCopies counts the protected slots of which a standby has a valid copy.
func (p *pass) readyCopies(l *cluster.Local) (n int) {
	for _, name := range p.state.Logical.Names() {
		if own := l.Logical.Valid(name); own != nil && own.Synced && p.state.Logical.Slot(name).Protected {
			n++
		}
	}
	return n
}
