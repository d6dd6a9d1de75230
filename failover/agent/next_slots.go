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
	restart       cluster.LSN // restart_lsn, the oldest WAL that the slot retains; 0 if it retains none
	retainedBytes uint64      // distance from restart to the server's current WAL position
	active        bool        // true if a receiver is connected to the slot
	// unused is how long a slot on a primary has been inactive. It is zero while the slot's standby is
	// starting up and replaying its local WAL.
	unused  time.Duration
	lost    bool // true if the slot was invalidated by max_slot_wal_keep_size
	hasXmin bool // true if the slot holds back vacuum because of hot_standby_feedback
}

// isExternalSlot reports whether a slot belongs to a receiver outside the cluster rather than to pgproxy.
func isExternalSlot(slot string) bool { return !strings.HasPrefix(slot, slotPrefix) }

// slotChange is a request to create, drop or advance a replication slot.
type slotChange struct {
	create, drop, advance string // slot name; exactly one of the three is set
	to                    cluster.LSN
}

// slotView is the input of nextSlots.
type slotView struct {
	backend  string
	state    *cluster.State
	standby  bool
	timeline uint32
	// keepFrom is the redo position of a standby's last checkpoint. The standby retains all WAL from there
	// on, in case it is promoted. A server that is then rewound needs that WAL, because it replays from the
	// last checkpoint that both servers share.
	keepFrom cluster.LSN
	// unarchived is the position from which a standby retains WAL because the primary has not archived it, or
	// 0.
	unarchived cluster.LSN
	// checkpoint is the position of a primary's last checkpoint record, and redo is the redo position of that
	// checkpoint.
	checkpoint, redo cluster.LSN
	slots            []slot
	// replayed holds the replay position of each standby on the same timeline, according to this member's
	// probes.
	replayed    map[string]cluster.LSN
	maxSlots    int    // max_replication_slots
	maxRetained uint64 // failover.slot_keep in bytes; 0 means no limit

	// The last three fields concern external slots, which belong to receivers outside the cluster. On a
	// standby, primarySlots maps each external slot of the primary to its restart_lsn, and is nil if they are
	// unknown. activeOnPrimary lists the ones that are in use. mirrored lists the local slots that are copies
	// of a primary's slot, or that date from when this server was the primary.
	primarySlots    map[string]cluster.LSN
	activeOnPrimary []string
	mirrored        mirroredSlots
}

// mirroredSlots records the replication slots that this server keeps for WAL receivers outside the cluster.
// It maps each slot name to the timeline of the last primary that was seen to have the slot. The timeline is
// 0 if this server is a standby and the receiver streams directly from it.
type mirroredSlots map[string]uint32

// nextSlots returns the changes that keep one replication slot for every other backend, except for a DRBD
// host that is passive or shares this server's disk. Standbys keep these slots too, so that the slots exist
// when a standby is promoted. The rules are:
//  1. On the primary, PostgreSQL advances each slot. On a standby, the agent advances a slot to the replay
//     position of its backend, but not beyond this server's last checkpoint or beyond the WAL that the
//     primary has archived.
//  2. If an inactive slot retains more than failover.slot_keep, a standby advances it to the last checkpoint,
//     and a primary recreates it once it has been unused for slotGracePeriod. The agent of the slot's backend
//     detects whether WAL that it needs is missing, and then rebuilds its server.
//  3. The slot of a removed backend is dropped. If the cluster state does not list this server either, the
//     state is not yet known and nothing is changed.
//  4. A primary keeps a slot under its own name, so that it can be rewound later (see keepsOwn and
//     advanceOwn).
//
// The changes of nextExternalSlots come last.
func nextSlots(v slotView) []slotChange {
	if v.state.Backend(v.backend) == nil {
		return nil
	}
	var all []slotChange
	wanted := make(map[string]string) // backend name by slot name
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

// keepsOwn reports whether the server keeps a replication slot under its own name, to retain the WAL that
// pg_rewind would need after a failover. A primary with standbys does so, unless the cluster uses a DRBD disk
// or max_replication_slots leaves no room.
func (v slotView) keepsOwn(standbys int) bool {
	foreign := 0
	for _, s := range v.slots {
		if isExternalSlot(s.name) {
			foreign++
		}
	}
	return !v.standby && standbys > 0 && v.state.Disk == nil && v.maxSlots > standbys+foreign+spareSlots
}

// advanceOwn advances the slot that a primary keeps under its own name. The slot moves to the last checkpoint
// once a standby has received that checkpoint, or when it retains more than failover.slot_keep.
//
// The slot exists because pg_rewind reads the old primary's WAL from the last checkpoint before the fork.
// Without it, any later checkpoint would remove that WAL, including those at shutdown and at the end of crash
// recovery.
func (v slotView) advanceOwn(own slot) []slotChange {
	received := slices.ContainsFunc(v.slots, func(s slot) bool { return s.active && !isExternalSlot(s.name) && s.restart > v.checkpoint })
	if v.redo > own.restart && (received || v.maxRetained > 0 && own.retainedBytes > v.maxRetained) {
		return []slotChange{{advance: own.name, to: v.redo}}
	}
	return nil
}

// spareSlots is the number of slots that must remain free for a base backup or a subscription after a primary
// has created its own slot.
const spareSlots = 1

// nextExternalSlots returns the changes that keep a copy (a mirror) on a standby of each slot that the
// primary has for a receiver outside the cluster. Those receivers can then continue after the standby is
// promoted. The rules are:
//  1. A mirror is advanced to the position of the primary's slot, but not beyond this server's last
//     checkpoint. It passes the primary's slot only if it retains more than failover.slot_keep.
//  2. A mirror is dropped when the primary's slot is dropped. It stays if the current primary never had the
//     slot, or if the receiver streams from this standby.
//  3. After a promotion, failover.slot_keep applies to a mirror until a receiver uses it, because the
//     receiver may have stayed with another server.
//  4. A slot that was created or used on this server as the primary, or was created by hand on a standby, is
//     left alone. Its owner is responsible for the WAL that it retains.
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
			case seen == 0:
				// The receiver streams from this standby, so the position of the primary's slot does not
				// apply to it.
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

// nextMirrored returns the updated record of the slots that this server keeps for receivers outside the
// cluster. A primary records its slots too, so that they are treated as copies of the new primary's slots as
// soon as it becomes a standby.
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

// slotGracePeriod is how long a slot may be inactive before it counts as unused. It covers a standby that
// reconnects, and the gap between the end of a base backup and the start of the server.
const slotGracePeriod = time.Minute

// tooLarge reports whether an unused slot on a primary retains more WAL than failover.slot_keep allows.
func (v slotView) tooLarge(s slot) bool {
	return !v.standby && v.maxRetained > 0 && s.retainedBytes > v.maxRetained && s.unused >= slotGracePeriod
}

// advance returns the changes that move a slot on a standby forward to the given position.
//
// A slot with an xmin is recreated instead, as soon as that loses no WAL. The xmin dates from the time when
// this server was the primary, and nothing advances it. Through hot_standby_feedback it would hold back
// vacuum on the current primary.
func (v slotView) advance(s slot, to cluster.LSN) []slotChange {
	switch {
	case s.hasXmin && to >= v.keepFrom:
		return []slotChange{{drop: s.name}, {create: s.name}}
	case min(to, v.keepFrom) > s.restart:
		return []slotChange{{advance: s.name, to: min(to, v.keepFrom)}}
	}
	return nil
}

// advanceTarget returns the position to which a standby may advance the slot of backend, or 0 if the slot
// must not move.
func (v slotView) advanceTarget(s slot, backend string) cluster.LSN {
	// The slot retains more than failover.slot_keep. Advance it to the last checkpoint, so that the disk does
	// not fill.
	if v.maxRetained > 0 && s.retainedBytes > v.maxRetained {
		return v.keepFrom
	}
	to := min(v.keepFrom, cmp.Or(v.unarchived, v.keepFrom))
	// The primary already has all WAL that this standby has, so its slot need not wait for any replay
	// position.
	if backend == v.state.Primary {
		return to
	}
	return min(v.replayed[backend], to)
}
