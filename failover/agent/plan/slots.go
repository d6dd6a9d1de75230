package plan

import (
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Slot is a physical replication slot on the local server.
type Slot struct {
	Name          string
	Restart       cluster.LSN // restart_lsn, the oldest WAL that the slot retains; 0 if it retains none
	RetainedBytes uint64      // distance from restart to the server's current WAL position
	Active        bool        // true if a receiver is connected to the slot
	// Unused is how long a slot on a primary has been inactive. It is zero while the slot's standby is
	// starting up and replaying its local WAL.
	Unused  time.Duration
	Lost    bool // true if the slot was invalidated by max_slot_wal_keep_size
	HasXmin bool // true if the slot holds back vacuum because of hot_standby_feedback
	// HoldsRows is true if that applies to all tables, and not only to the system catalogs.
	HoldsRows bool
}

// IsExternalSlot reports whether a slot belongs to a receiver outside the cluster rather than to pgproxy.
func IsExternalSlot(slot string) bool { return !strings.HasPrefix(slot, SlotPrefix) }

// SlotChange is a request to create, drop or advance a replication slot.
type SlotChange struct {
	Create, Drop, Advance string // slot name; exactly one of the three is set
	To                    cluster.LSN
	// ForSpace is true if the change gives up WAL because the disk is running out of space. The slot may be active.
	ForSpace bool
}

// SlotView is the input of NextSlots.
type SlotView struct {
	Backend  string
	State    *cluster.State
	Standby  bool
	Timeline uint32
	// KeepFrom is the redo position of a standby's last checkpoint. The standby retains all WAL from there
	// on, in case it is promoted. A server that is then rewound needs that WAL, because it replays from the
	// last checkpoint that both servers share.
	KeepFrom cluster.LSN
	// Unarchived is the position from which a standby retains WAL because the primary has not archived it, or
	// 0.
	Unarchived cluster.LSN
	// Checkpoint is the position of a primary's last checkpoint record, and Redo is the redo position of that
	// checkpoint.
	Checkpoint, Redo cluster.LSN
	Slots            []Slot
	// Replayed holds the replay position of each standby on the same timeline, according to this member's
	// probes.
	Replayed    map[string]cluster.LSN
	MaxSlots    int    // max_replication_slots
	MaxRetained uint64 // failover.slot_keep in bytes; 0 means no limit
	Space       Space
	Returning   []string // backends whose server is being rewound, rebuilt or started

	// The last three fields concern external slots, which belong to receivers outside the cluster. On a
	// standby, PrimarySlots maps each external slot of the primary to its restart_lsn, and is nil if they are
	// unknown. ActiveOnPrimary lists the ones that are in use. Mirrored lists the local slots that are copies
	// of a primary's slot, or that date from when this server was the primary.
	PrimarySlots    map[string]cluster.LSN
	ActiveOnPrimary []string
	Mirrored        MirroredSlots
}

// MirroredSlots records the replication slots that this server keeps for WAL receivers outside the cluster.
// It maps each slot name to the timeline of the last primary that was seen to have the slot. The timeline is
// 0 if this server is a standby and the receiver streams directly from it.
type MirroredSlots map[string]uint32

// NextSlots returns the changes that keep one replication slot for every other backend, except for a DRBD
// host that is passive or shares this server's disk. Standbys keep these slots too, so that the slots exist
// when a standby is promoted. The rules are:
//  1. On the primary, PostgreSQL advances each slot. On a standby, the agent advances a slot to the replay
//     position of its backend, but not beyond this server's last checkpoint or beyond the WAL that the
//     primary has archived.
//  2. If an inactive slot retains more than failover.slot_keep, a standby advances it to the last checkpoint,
//     and a primary recreates it once it has been unused for SlotGracePeriod. The agent of the slot's backend
//     detects whether WAL that it needs is missing, and then rebuilds its server.
//  3. The slot of a removed backend is dropped. If the cluster state does not list this server either, the
//     state is not yet known and nothing is changed.
//  4. A primary keeps a slot under its own name, so that it can be rewound later (see keepsOwn and
//     advanceOwn).
//  5. Before the disk is full, a slot is given up as in rule 2, whatever failover.slot_keep is (see givesUp). A
//     primary gives up an active slot too.
//
// The changes of nextExternalSlots come last.
func NextSlots(v SlotView) []SlotChange {
	if v.State.Backend(v.Backend) == nil {
		return nil
	}
	var all []SlotChange
	wanted := make(map[string]string) // backend name by slot name
	for i := range v.State.Backends {
		if b := v.State.Backends[i].Name; b != v.Backend && !v.State.Passive(b) && !v.State.Shares(v.Backend, b) {
			wanted[SlotName(b)] = b
		}
	}
	if v.keepsOwn(len(wanted)) {
		wanted[SlotName(v.Backend)] = v.Backend
	}
	for _, s := range v.Slots {
		backend, ok := wanted[s.Name]
		delete(wanted, s.Name)
		feedsStandby := ok && !v.Standby && backend != v.Backend
		switch {
		case feedsStandby && !v.servesHolder(backend) && v.givesUp(s, backend):
			all = append(all, append(forSpace(SlotChange{Drop: s.Name}), SlotChange{Create: s.Name})...)
		case s.Active, IsExternalSlot(s.Name):
		case backend == v.Backend && !s.Lost:
			all = append(all, v.advanceOwn(s)...)
		case !ok:
			all = append(all, SlotChange{Drop: s.Name})
		case v.servesHolder(backend):
			// A new slot would let the consumers of logical slots pass that standby (S13).
		case s.Lost, v.tooLarge(s):
			all = append(all, SlotChange{Drop: s.Name}, SlotChange{Create: s.Name})
		case v.Standby && v.advanceTarget(s, backend) < v.releaseTo() && v.givesUp(s, backend):
			all = append(all, forSpace(v.advance(s, v.releaseTo())...)...)
		case v.Standby:
			all = append(all, v.advance(s, v.advanceTarget(s, backend))...)
		}
	}
	missing := make([]string, 0, len(wanted))
	for name, backend := range wanted {
		if !v.servesHolder(backend) {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	for _, name := range missing {
		all = append(all, SlotChange{Create: name})
	}
	return append(all, nextExternalSlots(v)...)
}

// servesHolder reports whether this server is the primary, and backend is a holder of its logical slots (S13).
func (v SlotView) servesHolder(backend string) bool {
	return !v.Standby && v.State.Logical.Holds(backend)
}

// keepsOwn reports whether the server keeps a replication slot under its own name, to retain the WAL that
// pg_rewind would need after a failover. A primary with standbys does so, unless the cluster uses a DRBD disk
// or max_replication_slots leaves no room.
func (v SlotView) keepsOwn(standbys int) bool {
	foreign := 0
	for _, s := range v.Slots {
		if IsExternalSlot(s.Name) {
			foreign++
		}
	}
	mayNeedRewind := !v.Standby && standbys > 0 && v.State.Disk == nil
	return mayNeedRewind && v.MaxSlots > standbys+foreign+spareSlots
}

// advanceOwn advances the slot that a primary keeps under its own name. The slot moves to the last checkpoint
// once a standby has received that checkpoint, when it retains more than failover.slot_keep, or before it fills
// the disk.
//
// The slot exists because pg_rewind reads the old primary's WAL from the last checkpoint before the fork.
// Without it, any later checkpoint would remove that WAL, including those at shutdown and at the end of crash
// recovery.
func (v SlotView) advanceOwn(own Slot) []SlotChange {
	received := slices.ContainsFunc(v.Slots, func(s Slot) bool { return s.Active && !IsExternalSlot(s.Name) && s.Restart > v.Checkpoint })
	mayAdvance := received || v.exceedsSlotKeep(own)
	if mayAdvance && v.Redo > own.Restart {
		return []SlotChange{{Advance: own.Name, To: v.Redo}}
	}
	if v.fillsDisk(own, v.Redo, false) {
		return forSpace(SlotChange{Advance: own.Name, To: v.Redo})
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
//     checkpoint. It passes the primary's slot only if it retains more than failover.slot_keep, or would fill the
//     disk. The same limits apply while a receiver that streams from this standby is disconnected.
//  2. A mirror is dropped when the primary's slot is dropped. It stays if the current primary never had the
//     slot, or if the receiver streams from this standby.
//  3. After a promotion, those limits apply to a mirror until a receiver uses it, because the receiver may have
//     stayed with another server.
//  4. A slot that was created or used on this server as the primary, or was created by hand on a standby, is
//     left alone. Its owner is responsible for the WAL that it retains.
func nextExternalSlots(v SlotView) []SlotChange {
	var all []SlotChange
	missing := maps.Clone(v.PrimarySlots)
	for _, s := range v.Slots {
		restart, there := v.PrimarySlots[s.Name]
		delete(missing, s.Name)
		seen, copied := v.Mirrored[s.Name]
		unusedSincePromotion := !v.Standby && seen < v.Timeline
		lostMirror := v.Standby && there && s.Lost
		droppedOnPrimary := v.PrimarySlots != nil && !there && seen == v.State.Timeline
		receiverLags := seen == 0 || restart < v.KeepFrom
		switch {
		case s.Active, !IsExternalSlot(s.Name), !copied:
		case unusedSincePromotion && v.tooLarge(s), lostMirror:
			all = append(all, SlotChange{Drop: s.Name}, SlotChange{Create: s.Name})
		case unusedSincePromotion && v.fillsDisk(s, v.Redo, true):
			all = append(all, append(forSpace(SlotChange{Drop: s.Name}), SlotChange{Create: s.Name})...)
		case v.Standby && droppedOnPrimary:
			all = append(all, SlotChange{Drop: s.Name})
		case v.Standby && receiverLags && v.fillsDisk(s, v.KeepFrom, true):
			all = append(all, forSpace(v.advance(s, v.KeepFrom)...)...)
		case v.Standby:
			switch {
			case v.exceedsSlotKeep(s):
				restart = v.KeepFrom
			case seen == 0:
				// The receiver streams from this standby, so the position of the primary's slot does not
				// apply to it.
				restart = 0
			}
			all = append(all, v.advance(s, restart)...)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		all = append(all, SlotChange{Create: name})
	}
	return all
}

// NextMirrored returns the updated record of the slots that this server keeps for receivers outside the
// cluster. A primary records its slots too, so that they are treated as copies of the new primary's slots as
// soon as it becomes a standby.
func (v SlotView) NextMirrored() MirroredSlots {
	next := make(MirroredSlots)
	for name := range v.PrimarySlots {
		next[name] = v.State.Timeline
	}
	for _, s := range v.Slots {
		seen, copied := v.Mirrored[s.Name]
		_, there := v.PrimarySlots[s.Name]
		idleMirror := copied && !s.Active
		switch {
		case !IsExternalSlot(s.Name):
		case !v.Standby && !idleMirror:
			next[s.Name] = v.Timeline
		case !copied:
			delete(next, s.Name)
		case v.Standby && s.Active:
			next[s.Name] = 0
		case !there, seen == 0 && !slices.Contains(v.ActiveOnPrimary, s.Name):
			next[s.Name] = seen
		}
	}
	return next
}

// SlotGracePeriod is how long a slot may be inactive before it counts as unused. It covers a standby that
// reconnects, and the gap between the end of a base backup and the start of the server.
const SlotGracePeriod = time.Minute

// tooLarge reports whether an unused slot on a primary retains more WAL than failover.slot_keep allows.
func (v SlotView) tooLarge(s Slot) bool {
	return !v.Standby && v.exceedsSlotKeep(s) && s.Unused >= SlotGracePeriod
}

// exceedsSlotKeep reports whether s retains more WAL than failover.slot_keep.
func (v SlotView) exceedsSlotKeep(s Slot) bool {
	return v.MaxRetained > 0 && s.RetainedBytes > v.MaxRetained
}

// advance returns the changes that move a slot on a standby forward to the given position.
//
// A slot with an xmin is recreated instead, as soon as that loses no WAL. The xmin dates from the time when
// this server was the primary, and nothing advances it. Through hot_standby_feedback it would hold back
// vacuum on the current primary.
func (v SlotView) advance(s Slot, to cluster.LSN) []SlotChange {
	switch {
	case s.HasXmin && to >= v.KeepFrom:
		return []SlotChange{{Drop: s.Name}, {Create: s.Name}}
	case min(to, v.KeepFrom) > s.Restart:
		return []SlotChange{{Advance: s.Name, To: min(to, v.KeepFrom)}}
	}
	return nil
}

// advanceTarget returns the position to which a standby may advance the slot of backend, or 0 if the slot
// must not move.
func (v SlotView) advanceTarget(s Slot, backend string) cluster.LSN {
	// The slot retains more than failover.slot_keep. Advance it to the last checkpoint, so that the disk does
	// not fill.
	if v.MaxRetained > 0 && s.RetainedBytes > v.MaxRetained {
		return v.KeepFrom
	}
	to := v.releaseTo()
	// The primary already has all WAL that this standby has, so its slot need not wait for any replay
	// position.
	if backend == v.State.Primary {
		return to
	}
	return min(v.Replayed[backend], to)
}

// SlotName returns the name of the replication slot that other servers keep for backend. If the backend name
// is too long or has characters that a slot name cannot have, a hash is appended to keep the slot names
// distinct.
func SlotName(backend string) string {
	const prefix, most = SlotPrefix, 63 // NAMEDATALEN - 1
	clean := strings.Map(func(r rune) rune {
		letter := r >= 'a' && r <= 'z'
		digit := r >= '0' && r <= '9'
		if letter || digit {
			return r
		}
		return '_'
	}, backend)
	if clean == backend && len(prefix)+len(clean) <= most {
		return prefix + clean
	}
	// The name must be the same on every member and in every release, which rules out hash/maphash.
	h := fnv.New32a()
	h.Write([]byte(backend))
	tail := fmt.Sprintf("_%08x", h.Sum32())
	return prefix + clean[:min(len(clean), most-len(prefix)-len(tail))] + tail
}

// SlotPrefix is the name prefix of the replication slots that pgproxy creates and drops.
const SlotPrefix = "pgproxy_"
