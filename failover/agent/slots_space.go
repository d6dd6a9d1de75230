package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// evictTimeout limits the wait for a WAL sender to release a slot that is given up.
const evictTimeout = 2 * time.Second

// readSpace describes the disk of pg_wal, and which absent standbys are on their way back.
func (k *slotKeeper) readSpace(ctx context.Context, v *plan.SlotView, segment, maxWAL uint64) {
	free, total, err := disk.Space(k.a.server.WALDir())
	if err != nil {
		k.a.log.Warn("cannot keep the replication slots from filling the disk", "err", err)
		return
	}
	// The previous update may be long ago, for example if the server was stopped.
	intervals := uint64(max(1, time.Since(k.lastFreeAt)/housekeepingInterval))
	v.Space = plan.Space{Free: free, Total: total, Consumed: (max(k.lastFree, free) - free) / intervals, Segment: segment, MaxWAL: maxWAL}
	k.lastFree, k.lastFreeAt = free, time.Now()
	if !slices.ContainsFunc(plan.NextSlots(*v), func(c plan.SlotChange) bool { return c.ForSpace }) && len(v.HoldersToRelease()) == 0 {
		return // the reports would change nothing
	}
	for backend, l := range k.a.agentReports(ctx) {
		if l.Task != "" || l.Server == cluster.ServerStarting {
			v.Returning = append(v.Returning, backend)
		}
	}
}

// evict drops a slot. It first terminates the slot's WAL sender, which outlives a lost host by wal_sender_timeout.
func evict(ctx context.Context, conn query.Conn, slot string) error {
	ctx, cancel := context.WithTimeout(ctx, evictTimeout)
	defer cancel()
	named := " FROM pg_replication_slots WHERE slot_name = " + sqlquote.Literal(slot)
	return sleep.Until(ctx, func() (bool, error) {
		dropped, err := query.Rows(ctx, conn, "SELECT pg_terminate_backend(active_pid)"+named+"; SELECT pg_drop_replication_slot(slot_name)"+named+" AND NOT active")
		return len(dropped) > 0, err
	})
}

// noteGivenUp updates the report after the named slots were given up for space, and starts the checkpoint that
// removes their WAL. A standby stays in the report until it streams again.
func (k *slotKeeper) noteGivenUp(v *plan.SlotView, slots []string) {
	var standbys []string
	seen := k.a.deps.Observations()
	for i := range v.State.Backends {
		b := v.State.Backends[i].Name
		stays := slices.Contains(k.givenUp(), b) && !(seen[b].Ready && seen[b].Streaming)
		if !v.Standby && b != v.Backend && (stays || slices.Contains(slots, plan.SlotName(b))) {
			standbys = append(standbys, b)
			if !stays && k.a.deps.WALGivenUp != nil {
				k.a.background.Go(func() { k.a.deps.WALGivenUp(b) })
			}
		}
	}
	k.space.Store(&slotSpace{givenUp: standbys, releasing: v.HoldersToRelease()})
	if len(slots) > 0 {
		k.a.log.Warn("gave up the WAL of replication slots, because the disk is running out of space; their standbys will need the archive or a rebuild",
			"slots", slots, "free_bytes", v.Space.Free)
		k.a.startCheckpoint()
	}
}

// slotSpace is what other goroutines read of the slots that are given up for space.
type slotSpace struct {
	givenUp   []string // value of cluster.Local.WALGivenUp
	releasing []string // result of plan.SlotView.HoldersToRelease
}

func (k *slotKeeper) givenUp() []string { return cmp.Or(k.space.Load(), new(slotSpace)).givenUp }

// releases reports whether a slot would be given up if its standby were no holder of logical slots.
func (k *slotKeeper) releases(slot string) bool {
	return slices.Contains(cmp.Or(k.space.Load(), new(slotSpace)).releasing, slot)
}

// spaceUsers describes what takes up space that the agent never frees for that reason, each with its remedy.
func (a *Agent) spaceUsers(ctx context.Context) (all []string) {
	dir := a.server.DataDir()
	if disk.Exists(dir + oldSuffix) {
		all = append(all, dir+oldSuffix+" has the data from before a rebuild: remove it if you no longer need it")
	}
	if p, _ := pgupgrade.ReadPlan(a.deps.DataDir); p != nil && p.Switched && disk.Exists(p.Old.Data) {
		all = append(all, p.Old.Data+" has the data from before the upgrade: run pgproxy upgrade finish")
	}
	// One file that waits for the archiver is normal.
	if ready, _ := datadir.ReadyFiles(dir); len(ready) > 1 {
		all = append(all, a.server.WALDir()+" has WAL that is not archived yet: repair or speed up archive_command")
	}
	if kept := a.archive.KeptDir(); disk.Exists(kept) {
		all = append(all, kept+" has WAL that is not archived yet: repair archive_command")
	}
	// After an error, the problem names only the other causes.
	copies, _ := a.files.mirroredSlots()
	slots, _ := idleSlots(ctx, a.server.Conn, 4*a.server.Layout().Segment, copies)
	return append(all, slots...)
}
