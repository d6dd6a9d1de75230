package agent

import (
	"context"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// analyze completes the statistics of an upgraded primary, and records the warnings. It tries once, because autovacuum
// also analyzes most tables in time.
func (k *upgradeKeeper) analyze(ctx context.Context, h *pgupgrade.Host) error {
	if !disk.Exists(k.path("analyze")) {
		return nil
	}
	warnings := h.Analyze(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	for _, warning := range warnings {
		k.a.log.Warn("statistics are missing after the upgrade", "reason", warning)
	}
	if err := disk.WriteJSON(k.path("warnings.json"), warnings); err != nil {
		k.a.log.Warn("could not record the warnings of the upgrade", "err", err) // analysis reports the missing file.
	}
	return disk.Remove(k.path("analyze"))
}

// analysis returns the progress or the warnings of analyze.
func (k *upgradeKeeper) analysis() cluster.Rehearsal {
	if disk.Exists(k.path("analyze")) {
		return cluster.Rehearsal{Step: "analyzing the tables"}
	}
	warnings, _ := disk.ReadJSON[[]string](k.path("warnings.json"))
	if warnings == nil {
		return cluster.Rehearsal{Failed: "the host has no record of an analysis"}
	}
	return cluster.Rehearsal{Remaining: *warnings}
}
