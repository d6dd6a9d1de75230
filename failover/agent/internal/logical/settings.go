package logical

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// This file maintains the three settings with which PostgreSQL 17 and later copy logical slots to the standbys.

const standbySlotsSetting = "synchronized_standby_slots"

// copyingSettings make a standby copy the failover slots of its primary.
var copyingSettings = autoconf.Entries{"hot_standby_feedback": autoconf.Value("on"), "sync_replication_slots": autoconf.Value("on")}

// keepStandby makes a streaming standby copy the primary's slots, if it can be promoted and a slot is protected.
func (k *Keeper) keepStandby(ctx context.Context, state *cluster.State, s serverSlots) error {
	record, own := state.Logical, &cluster.LogicalReport{Slots: s.slots}
	wanted := k.deps.Managed && record.Protects() && state.Backend(k.deps.Backend).Preference.Promotable()
	// Only the slot sync worker can drop a copy, which would otherwise retain WAL forever.
	hasCopy := slices.ContainsFunc(s.slots, func(s cluster.SlotState) bool { return s.Synced })
	wanted = wanted || hasCopy && (k.copying.Active() || k.deps.Managed && (record == nil || record.Mode != cluster.SlotsOff))
	switch {
	case !wanted, !s.decodes: // early releases of PostgreSQL 17 exit if they are to copy slots with a lower wal_level
		k.missingSince = nil
		return k.copying.Undo(ctx)
	case !s.copies:
		return k.startCopying(ctx, state)
	}
	if !k.trackMissing(slices.DeleteFunc(record.Names(), func(name string) bool { return !record.Slot(name).Protected || own.Valid(name) != nil })) {
		return nil
	}
	// The worker sleeps for up to 30 seconds.
	return datadir.Wake(k.deps.Server.DataDir(), "slotsync")
}

func (k *Keeper) startCopying(ctx context.Context, state *cluster.State) error {
	// A worker that finds a stale slot exits, and is restarted only after ten seconds.
	staleErr := k.DropStale(ctx, state.UpPrimary())
	if err := k.copying.Set(ctx, copyingSettings); err != nil {
		return err
	}
	if err := k.await(ctx, copyingSettings); err != nil {
		return err
	}
	k.deps.Log.Info("turned on hot_standby_feedback and sync_replication_slots, to copy the primary's logical slots")
	return staleErr
}

// updateList makes synchronized_standby_slots, whose elements are listed, name the given standbys and the operator's
// other slots. If no slot is protected, it removes pgproxy's entries once, and then leaves the setting to the operator.
func (k *Keeper) updateList(ctx context.Context, seen *cluster.State, listed, standbys []string) error {
	marker, protects := k.deps.Server.StateFile(standbySlotsSetting), k.deps.Managed && seen.Logical.Protects()
	if !protects {
		standbys = nil
	}
	want, owns := plan.StandbySlots(listed, standbys), disk.Exists(marker)
	if owns == protects && (!protects || slices.Equal(want, listed)) {
		return nil
	}
	// An outdated cluster state could remove a standby that a failover relies on.
	if err := k.deps.Confirm(ctx, "set "+standbySlotsSetting); err != nil {
		return err
	}
	if now := k.deps.State(); now.Primary != seen.Primary || now.Logical != seen.Logical {
		return nil // the change of the state causes another check
	}
	if !owns {
		if err := disk.Write(marker, nil); err != nil {
			return err
		}
	}
	var err error
	switch {
	case !protects && len(want) == 0:
		err = k.deps.AutoConf.Apply(ctx, autoconf.Reset(standbySlotsSetting))
	case !slices.Equal(want, listed):
		list := autoconf.Set(standbySlotsSetting, strings.Join(want, ", "))
		if err = k.deps.AutoConf.Apply(ctx, list); err == nil {
			err = k.await(ctx, list)
		}
	}
	if err != nil || protects {
		return err
	}
	return disk.Remove(marker)
}

// await waits until the server has reloaded the changed settings.
func (k *Keeper) await(ctx context.Context, changed autoconf.Entries) error {
	for _, name := range changed.Names() {
		if err := k.deps.AutoConf.Await(ctx, autoconf.Entries{name: changed[name]}); errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("%s has not changed; the server's command line may override it, or see the server log", name)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// Controls reports whether the keeper decides the value of a setting, which then follows the server's role.
func (k *Keeper) Controls(name string) bool {
	return copyingSettings[name].Set && (k.deps.State().Logical.Protects() || k.copying.Active())
}

// PreparePromotion makes consumers wait for the planned standbys from the first commit of the new primary. It also
// ends the slot sync worker, because the promotion would wait for one that is blocked on the lost primary.
func (k *Keeper) PreparePromotion(ctx context.Context, slots *cluster.SlotPlan) error {
	s, err := k.read(ctx)
	if err != nil || !s.supports {
		return err
	}
	_, err = query.Rows(ctx, k.deps.Conn, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'slotsync worker'")
	if len(slots.Standbys) == 0 {
		return err
	}
	list := strings.Join(plan.StandbySlots(s.listed, slots.Standbys), ", ")
	return errors.Join(err, disk.Write(k.deps.Server.StateFile(standbySlotsSetting), nil), k.deps.AutoConf.Apply(ctx, autoconf.Set(standbySlotsSetting, list)))
}
