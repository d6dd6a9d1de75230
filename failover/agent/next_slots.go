package agent

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// slot is a physical replication slot on the local server.
type slot struct {
	name          string
	restart       cluster.LSN   // the oldest log that it keeps; 0 none
	retainedBytes uint64        // bytes between that and the server's position
	active        bool          // a standby streams by it
	unused        time.Duration // on a primary: since a standby last did, or was replaying the log that it has
	lost          bool          // the log that it should keep is gone (max_slot_wal_keep_size)
	hasXmin       bool          // it keeps dead rows from vacuum, for a standby with hot_standby_feedback
}

// ofOthers reports that a slot is not pgproxy's: it is for a receiver outside of the cluster.
func isExternalSlot(slot string) bool { return !strings.HasPrefix(slot, slotPrefix) }

// slotChange makes, drops or advances a slot.
type slotChange struct {
	create, drop, advance string // the name; one of them
	to                    cluster.LSN
}

// slotView is what the slots of the local server depend on.
type slotView struct {
	backend  string
	state    *cluster.State
	standby  bool
	timeline uint32
	// needed is from where on a standby keeps log for all: its last checkpoint began there. Who is rewound to this server when it
	// has been promoted replays from a checkpoint that both have.
	keepFrom cluster.LSN
	// unarchived is from where on a standby keeps WAL because the primary has not archived it, or 0.
	unarchived cluster.LSN
	// checkpoint is where a primary's last checkpoint record is, and redo where that checkpoint began.
	checkpoint, redo cluster.LSN
	slots            []slot
	// replays are the positions that the standbys on timeline have replayed, as this
	// member sees them.
	replayed    map[string]cluster.LSN
	maxSlots    int    // max_replication_slots
	maxRetained uint64 // failover.slot_keep; 0: no bound

	// Of slots that are not pgproxy's: on a standby those of the primary, with the oldest log that they keep; nil: not known. Those by
	// which somebody receives from it. And the local ones that are, or were, a primary's.
	primarySlots    map[string]cluster.LSN
	activeOnPrimary []string
	mirrored        mirroredSlots
}

// copies has the timeline of the last primary that was seen to have a slot; 0: its receiver gets the log from this standby.
type mirroredSlots map[string]uint32

// nextSlots keeps one slot for each other backend, on standbys too, so that it is
// there when they are promoted:
//  1. on the primary a slot follows its standby by itself; on a standby it is
//     advanced to what its backend has replayed, but not beyond the last checkpoint of this server, or what the primary has archived
//  2. one that holds more than it may is made anew, on a standby advanced to that checkpoint. Its backend
//     finds out by itself whether the log that it needs is still there, and is copied anew if not
//  3. a slot of a backend that is none any more is dropped; while the State does not
//     have this server either, it is not known yet and says nothing
//  4. a primary keeps a slot of its own, so that it can be rewound (advanceOwn)
//
// Then it does what nextOfOthers returns.
func nextSlots(v slotView) []slotChange {
	if v.state.Backend(v.backend) == nil {
		return nil
	}
	var all []slotChange
	wanted := make(map[string]string) // slot to backend
	for i := range v.state.Backends {
		if b := v.state.Backends[i].Name; b != v.backend && !v.state.Passive(b) && !v.state.Shares(v.backend, b) {
			wanted[slotName(b)] = b
		}
	}
	if v.keepsOwn(len(wanted)) {
		wanted[slotName(v.backend)] = v.backend
	}
	for _, s := range v.slots {
		backend, ok := wanted[s.name]
		delete(wanted, s.name)
		switch {
		case s.active, isExternalSlot(s.name):
		case backend == v.backend && !s.lost:
			all = append(all, v.advanceOwn(s)...)
		case !ok:
			all = append(all, slotChange{drop: s.name})
		case s.lost, v.tooLarge(s):
			all = append(all, slotChange{drop: s.name}, slotChange{create: s.name})
		case v.standby:
			all = append(all, v.advance(s, v.advanceTarget(s, backend))...)
		}
	}
	missing := make([]string, 0, len(wanted))
	for name := range wanted {
		missing = append(missing, name)
	}
	slices.Sort(missing)
	for _, name := range missing {
		all = append(all, slotChange{create: name})
	}
	return append(all, nextExternalSlots(v)...)
}

// keepsOwn reports whether the server keeps a slot under its own name. A primary with standbys does, unless that would take the
// place of one of their slots.
func (v slotView) keepsOwn(standbys int) bool {
	foreign := 0
	for _, s := range v.slots {
		if isExternalSlot(s.name) {
			foreign++
		}
	}
	return !v.standby && standbys > 0 && v.state.Disk == nil && v.maxSlots > standbys+foreign+spareSlots
}

// advanceOwn moves a primary's own slot to the last checkpoint that a standby has received. pg_rewind reads the old primary's
// WAL from the last checkpoint before the fork, and any checkpoint after the fork would remove that: a timed one, that of a
// fence, or that at the end of crash recovery.
func (v slotView) advanceOwn(own slot) []slotChange {
	received := slices.ContainsFunc(v.slots, func(s slot) bool { return s.active && !isExternalSlot(s.name) && s.restart > v.checkpoint })
	if v.redo > own.restart && (received || v.maxRetained > 0 && own.retainedBytes > v.maxRetained) {
		return []slotChange{{advance: own.name, to: v.redo}}
	}
	return nil
}

// spareSlots is how many slots are left free for a base backup or a subscription before a primary takes one for itself.
const spareSlots = 1

// nextOfOthers has a standby keep copies of the primary's slots for receivers outside of the cluster, which go on when it is promoted:
//  1. a copy is advanced to where the primary's slot is, with the bounds of other slots, and never further
//  2. it is dropped when the primary's is, but not where the primary never had it, or its receiver gets the log from this standby
//  3. on a standby that was promoted it is bounded until somebody uses it: its receiver may have stayed with another server
//  4. a slot that was made or used on the primary, or made on a standby, is left alone: what it keeps is its owner's matter
func nextExternalSlots(v slotView) []slotChange {
	var all []slotChange
	missing := maps.Clone(v.primarySlots)
	for _, s := range v.slots {
		restart, there := v.primarySlots[s.name]
		delete(missing, s.name)
		seen, copied := v.mirrored[s.name]
		switch {
		case s.active, !isExternalSlot(s.name), !copied:
		case !v.standby && seen < v.timeline && v.tooLarge(s), v.standby && there && s.lost:
			all = append(all, slotChange{drop: s.name}, slotChange{create: s.name})
		case v.standby && v.primarySlots != nil && !there && seen == v.state.Timeline:
			all = append(all, slotChange{drop: s.name})
		case v.standby:
			switch {
			case v.maxRetained > 0 && s.retainedBytes > v.maxRetained:
				restart = v.keepFrom
			case seen == 0: // the primary's says nothing of this receiver
				restart = 0
			}
			all = append(all, v.advance(s, restart)...)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		all = append(all, slotChange{create: name})
	}
	return all
}

// nextCopies returns what the next copies are. A primary's own slots are copies as soon as it follows another server.
func (v slotView) nextMirrored() mirroredSlots {
	next := make(mirroredSlots)
	for name := range v.primarySlots {
		next[name] = v.state.Timeline
	}
	for _, s := range v.slots {
		seen, copied := v.mirrored[s.name]
		_, there := v.primarySlots[s.name]
		switch {
		case !isExternalSlot(s.name):
		case !v.standby && (s.active || !copied):
			next[s.name] = v.timeline
		case !copied:
			delete(next, s.name)
		case v.standby && s.active:
			next[s.name] = 0
		case !there, seen == 0 && !slices.Contains(v.activeOnPrimary, s.name):
			next[s.name] = seen
		}
	}
	return next
}

// slotWait is for how long a standby may be between two connections, and a copy between its end and its start.
const slotGracePeriod = time.Minute

// tooLarge: the slot of a primary holds too much for a backend that does not stream by it.
func (v slotView) tooLarge(s slot) bool {
	return !v.standby && v.maxRetained > 0 && s.retainedBytes > v.maxRetained && s.unused >= slotGracePeriod
}

// advance moves the slot of a standby forward. One that keeps dead rows is made again as soon as that loses no log: it was used when this
// server was the primary, nobody else moves that on, and by hot_standby_feedback the present primary would keep them, too.
func (v slotView) advance(s slot, to cluster.LSN) []slotChange {
	switch {
	case s.hasXmin && to >= v.keepFrom:
		return []slotChange{{drop: s.name}, {create: s.name}}
	case min(to, v.keepFrom) > s.restart:
		return []slotChange{{advance: s.name, to: min(to, v.keepFrom)}}
	}
	return nil
}

// advanced returns how far a standby's slot may go; 0 is not at all.
func (v slotView) advanceTarget(s slot, backend string) cluster.LSN {
	if v.maxRetained > 0 && s.retainedBytes > v.maxRetained { // the disk must not fill
		return v.keepFrom
	}
	to := min(v.keepFrom, cmp.Or(v.unarchived, v.keepFrom))
	if backend == v.state.Primary { // it has all that is here
		return to
	}
	return min(v.replayed[backend], to)
}
