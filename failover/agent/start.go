package agent

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
)

// start starts the server, with the previous shared settings if the current ones prevent that.
func (a *Agent) start(ctx context.Context) error {
	if err := a.server.ClearLeftovers(ctx); err != nil {
		return err
	}
	began := &task{step: plan.Step{Action: plan.ActionStartPrimary}, state: a.deps.State()}
	return a.shared.GuardStart(ctx, func(retry bool) error {
		// The leader's confirmation for the start of a primary has expired during the first attempt (S3).
		if retry && !disk.Exists(filepath.Join(a.server.DataDir(), "standby.signal")) {
			if err := a.confirm(ctx, began); err != nil {
				return err
			}
		}
		return a.server.Start(ctx)
	})
}

// beforeServing lets the member update the server's HBA file.
func (a *Agent) beforeServing(ctx context.Context) {
	if a.deps.BeforeServing != nil {
		a.deps.BeforeServing(ctx)
	}
}

// markStandby prepares a stopped server to start as a standby, no matter which program starts it.
func (a *Agent) markStandby() error {
	// Never create standby.signal on a DRBD disk, because the host that takes the disk over must start the
	// server as a primary.
	if a.deps.Disk != nil || !disk.Exists(filepath.Join(a.server.DataDir(), "PG_VERSION")) {
		return nil
	}
	return errors.Join(a.server.AutoConf.Write(a.server.DataDir(), targetOverrides(a.server.DataDir(), a.server.ConfigFile())), datadir.SetSignal(a.server.DataDir(), true))
}

// preventPrimaryStart creates standby.signal for a stopped server before a long step, because the host may
// start the old server meanwhile. A failure, such as a full disk, is only logged and does not prevent the
// step.
func (a *Agent) preventPrimaryStart() {
	if pid, err := datadir.Postmaster(a.server.DataDir()); pid != 0 || err != nil {
		// The server may be running, and standby.signal cannot change the role of a running server.
		return
	}
	if err := a.markStandby(); err != nil {
		a.log.Warn("could not create standby.signal; the host could start the server as a primary", "err", err)
	}
}
