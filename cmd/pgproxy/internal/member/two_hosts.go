package member

import (
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/watchdog"
)

// lossNotes returns the note about those of two hosts whose loss would stop writes, if there are any.
func (s *stack) lossNotes() []string {
	if hosts := s.watchdog.Indispensable(); len(hosts) > 0 {
		return []string{diagnosis.HostNeeded(hosts...)}
	}
	return nil
}

// CheckTwoHosts returns the warnings and the notes about watchdog.two_hosts that follow from the file alone. Loading
// the file already warns about the value wait.
func CheckTwoHosts(cfg *configs.Config) (warnings, notes []string) {
	switch w := cfg.Watchdog; {
	case !cfg.ListsTwoHosts() || w.TwoHosts == watchdog.TwoHostsWait:
	case cfg.Failover.Synchronous == "strict":
		notes = []string{diagnosis.HostNeeded("either host")}
	case w.TwoHosts == watchdog.TwoHostsPrimaryContinues:
		notes = []string{diagnosis.HostNeeded("the primary's host")}
	}
	for _, d := range fenceDevices(cfg) {
		if text := cfg.Watchdog.Fence.SlowDevice(d.Member, 0); text != "" {
			warnings = append(warnings, text)
		}
	}
	if err := CheckFenceAgents(cfg); err != nil {
		warnings = append(warnings, err.Error())
	}
	return warnings, notes
}

// CheckFenceAgents returns an error if this host lacks the program with which it would fence another host.
func CheckFenceAgents(cfg *configs.Config) error {
	for _, d := range fenceDevices(cfg) {
		if _, err := exec.LookPath(d.Agent); err != nil && d.Member != cfg.Name {
			return fmt.Errorf("watchdog.fence.devices: cannot run %s, so this host cannot fence %s; the usual agents are in the package "+
				"fence-agents, or fence-agents-all on Red Hat's family", d.Agent, d.Member)
		}
	}
	return nil
}

// checkFenceDevice asks the other host's device for the power status. A host often cannot reach its own device.
func checkFenceDevice(ctx context.Context, cfg *configs.Config, timeout time.Duration) (warnings []string) {
	for _, d := range fenceDevices(cfg) {
		if d.Member == cfg.Name {
			continue
		}
		if text := cfg.Watchdog.Fence.Check(ctx, d.Member, timeout); text != "" {
			warnings = append(warnings, text)
		}
	}
	return warnings
}

func fenceDevices(cfg *configs.Config) []watchdog.FenceDevice {
	// A file that lists only its own host does not show how many members there are.
	mayApply := cfg.ListsTwoHosts() || cfg.Partial() && len(cfg.Watchdog.Members) == 1 && !cfg.Witness() && cfg.Failover.Mode == failover.ModeManaged
	if !mayApply || cfg.Watchdog.TwoHosts != watchdog.TwoHostsFence {
		return nil
	}
	return cfg.Watchdog.Fence.Devices
}
