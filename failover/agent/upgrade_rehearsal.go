package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

const (
	// rehearsalTimeout ends a rehearsal, whether or not a command still waits for it.
	rehearsalTimeout = time.Hour
	// rehearsalValid is how long the result of a rehearsal is reused while the operator reads the plan.
	rehearsalValid = 15 * time.Minute
)

// A rehearsal is one run of pgupgrade.Host.Rehearse. upgradeKeeper.mu protects it.
type rehearsal struct {
	request cluster.UpgradeRequest
	plan    *pgupgrade.Plan
	result  cluster.Rehearsal
	ended   time.Time
	cancel  context.CancelFunc
}

// Rehearse returns the progress or the result of the rehearsal of an upgrade. A new request or preparation cancels the previous
// rehearsal and starts another in the background.
func (a *Agent) Rehearse(request cluster.UpgradeRequest) cluster.Rehearsal {
	k := &a.upgrade
	if request.After {
		return k.analysis()
	}
	h, err := k.host(request.Version, nil)
	if err == nil {
		err = h.CheckCurrent(a.Paths())
	}
	var shared *cluster.Shared
	if err == nil {
		shared = convertShared(a.deps.State(), h.Plan)
	}
	if err != nil {
		return cluster.Rehearsal{Failed: err.Error()}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.mu.rehearsal
	if r != nil && r.request == request && reflect.DeepEqual(r.plan, h.Plan) && (r.ended.IsZero() || time.Since(r.ended) < rehearsalValid) {
		r.result.Shared = shared
		return r.result
	}
	if !a.serverIdle() { // This also shows that Run has set runCtx.
		return cluster.Rehearsal{Failed: "the server is not running, or is being changed"}
	}
	if r != nil {
		r.cancel()
	}
	ctx, cancel := context.WithTimeout(a.runCtx, rehearsalTimeout)
	r = &rehearsal{request: request, plan: h.Plan, result: cluster.Rehearsal{Step: "checking the server"}, cancel: cancel}
	k.mu.rehearsal = r
	update := func(result cluster.Rehearsal) {
		k.mu.Lock()
		defer k.mu.Unlock()
		if r.result = result; result.Step == "" {
			r.ended = time.Now()
		}
	}
	a.background.Go(func() {
		defer cancel()
		h.Progress = func(step string) { update(cluster.Rehearsal{Step: step}) }
		result, err := k.rehearse(ctx, h, request.LoseSlots)
		if err != nil {
			result = cluster.Rehearsal{Failed: strings.ReplaceAll(err.Error(), "\n", "; ")}
		}
		update(result)
	})
	return r.result
}

// cancelRehearsal ends the running rehearsal, and forgets the last result.
func (k *upgradeKeeper) cancelRehearsal() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if r := k.mu.rehearsal; r != nil {
		r.cancel()
	}
	k.mu.rehearsal = nil
}

func (k *upgradeKeeper) rehearse(ctx context.Context, h *pgupgrade.Host, loseSlots bool) (r cluster.Rehearsal, err error) {
	k.busy.Lock()
	defer k.busy.Unlock()
	facts, err := h.Facts(ctx)
	if err != nil {
		return r, err
	}
	if err := errors.Join(k.checkDirectories(h.Plan, facts), facts.Refusal(h.Plan, k.circumstances(loseSlots))); err != nil {
		return r, err
	}
	if r.From, r.Bytes = h.From, facts.Bytes; facts.Primary {
		r.Notes = facts.Notes(h.Plan)
	}
	forecast, err := h.Rehearse(ctx, facts)
	r.Pause, r.Remaining = forecast.Pause, forecast.Remaining
	return r, err
}

func (k *upgradeKeeper) circumstances(loseSlots bool) pgupgrade.Circumstances {
	return pgupgrade.Circumstances{LoseSlots: loseSlots, ManagesSync: k.a.synchronous.OwnsNames()}
}

// checkDirectories returns an error unless the server's directories can be renamed, hold only its files, and have room
// for a rebuild next to them. The primary needs that room for a rollback.
func (k *upgradeKeeper) checkDirectories(p *pgupgrade.Plan, f *pgupgrade.Facts) error {
	dir := p.Old.Data
	foreign, err := userFiles(dir)
	foreign = slices.DeleteFunc(foreign, isLog)
	switch {
	case err != nil:
		return err
	case k.a.cfg.StartCommand != "":
		return errors.New("the agent has a start_command" + pgupgrade.Manual)
	case disk.Resolve(dir) != dir:
		return fmt.Errorf("the path %s has a symbolic link%s", dir, pgupgrade.Manual)
	case len(foreign) > 0:
		return fmt.Errorf("%s has files that do not belong to PostgreSQL: %s; move them elsewhere", dir, strings.Join(foreign, ", "))
	}
	for _, link := range datadir.ServerDirs(dir) {
		if own := disk.Resolve(link); link == dir || own != link {
			if err := disk.CheckSibling(own); err != nil {
				return fmt.Errorf("%s cannot be replaced: %w; move it into a directory that belongs to the server's user%s", own, err, strings.Replace(pgupgrade.Manual, "; ", ", or ", 1))
			}
		}
	}
	need := map[string]uint64{p.New.Data: f.Bytes}
	for location, bytes := range f.Tablespaces {
		need[disk.Resolve(location)] = bytes
		need[p.New.Data] -= min(bytes, need[p.New.Data])
	}
	byDevice := make(map[uint64]uint64)
	for dir, bytes := range need {
		device, err := disk.Device(filepath.Dir(dir))
		if byDevice[device] += bytes; err == nil {
			err = disk.CheckSpace(filepath.Dir(dir), "a second copy of the data", byDevice[device]+backupSpareBytes)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
