package plan

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// consumerWait is how long the consumers of protected slots wait for a standby that confirms no WAL.
const consumerWait = 3 * time.Second

// LogicalView is one observation of the recorded primary, for LogicalWatch.Next.
type LogicalView struct {
	Now     time.Time
	State   *cluster.State
	Listed  []string    // slots in the current value of synchronized_standby_slots
	Usable  []string    // the physical slots that are not invalidated
	Flushed cluster.LSN // read after Listed
	Senders []Sender
}

// LogicalStep is the result of LogicalWatch.Next.
type LogicalStep struct {
	Report cluster.LogicalReport // without the slots
	Set    bool                  // synchronized_standby_slots has to be changed to list Logical.Standbys
	Soon   bool                  // the next observation may put that list into force
}

// LogicalWatch is what the agent of the recorded primary remembers about the standbys that consumers wait for. Its
// zero value is for a server that has just become the primary, or has just started.
type LogicalWatch struct {
	standbys map[string]confirmation
	applied  uint64      // the Logical.ID whose standbys were listed at the last observation
	mark     cluster.LSN // no consumer has passed this position without waiting for them; 0 if unknown
}

// confirmation is the last position that a standby has confirmed, and when it last kept up.
type confirmation struct {
	flush cluster.LSN
	at    time.Time
}

// keepsUp reports whether a standby that now confirms flush has made progress since c, or had all WAL of the primary.
func (c confirmation) keepsUp(flush, primary cluster.LSN) bool {
	return flush != c.flush || c.flush >= primary
}

// Next returns the next step toward making consumers wait for Logical.Standbys. That choice is in effect when:
//  1. The server has shown the setting at two observations, so that its WAL senders have reloaded it too.
//  2. Each of the standbys has flushed the WAL of the second observation. It then also has what consumers have
//     received without waiting for it.
//
// If something has removed a holder from the setting, Next restores it only after the leader has recorded the lapse.
// NextSlots waits likewise before it replaces the slot of a holder.
func (w *LogicalWatch) Next(v LogicalView) LogicalStep {
	s := LogicalStep{Report: cluster.LogicalReport{Timeline: v.State.Timeline}}
	w.observe(v, &s.Report)
	record := cmp.Or(v.State.Logical, new(cluster.Logical))
	unusable := func(name string) bool { return !slices.Contains(v.Usable, SlotName(name)) }
	s.Report.Lapsed = slices.ContainsFunc(record.Holders, func(name string) bool { return unusable(name) || !slices.Contains(v.Listed, SlotName(name)) })
	switch {
	case !record.Protects() || !slices.Equal(v.Listed, StandbySlots(v.Listed, record.Standbys)):
		w.applied, s.Set, s.Soon = 0, !s.Report.Lapsed, record.Protects()
		return s
	case w.applied != record.ID:
		w.applied, w.mark, s.Soon = record.ID, 0, true
		return s
	}
	w.mark = cmp.Or(w.mark, v.Flushed)
	if i := slices.IndexFunc(record.Standbys, func(name string) bool { return unusable(name) || w.standbys[name].flush < w.mark }); i >= 0 {
		s.Soon = slices.Contains(s.Report.Streaming, record.Standbys[i])
	} else {
		s.Report.InForce = record.ID
	}
	return s
}

// observe fills in which standbys are streaming, and which are gone. The state "streaming" does not prove progress,
// because a dead connection keeps it until wal_sender_timeout.
func (w *LogicalWatch) observe(v LogicalView, r *cluster.LogicalReport) {
	next := make(map[string]confirmation, len(v.State.Backends))
	for i := range v.State.Backends {
		name := v.State.Backends[i].Name
		c, known := w.standbys[name]
		sender := slices.IndexFunc(v.Senders, func(s Sender) bool { return s.Slot == SlotName(name) && s.Streams })
		if !known {
			c.at = v.Now
		}
		if sender >= 0 && c.keepsUp(v.Senders[sender].Flush, v.Flushed) {
			c = confirmation{v.Senders[sender].Flush, v.Now}
		}
		switch next[name] = c; {
		case name == v.State.Primary:
		case v.Now.Sub(c.at) >= consumerWait:
			r.Gone = append(r.Gone, name)
		case sender >= 0:
			r.Streaming = append(r.Streaming, name)
		}
	}
	w.standbys = next
}

// StandbySlots returns the elements of synchronized_standby_slots: the slots of the given standbys, and the operator's
// entries in listed, the current value.
func StandbySlots(listed, standbys []string) (slots []string) {
	for _, name := range standbys {
		slots = append(slots, SlotName(name))
	}
	for _, slot := range listed {
		if IsExternalSlot(slot) {
			slots = append(slots, slot)
		}
	}
	return slots
}
