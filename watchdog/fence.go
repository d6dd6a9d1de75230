package watchdog

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// Fence is the section watchdog.fence.
type Fence struct {
	Devices []FenceDevice `yaml:"devices"` // one for each of the two members
	// Delay is how much longer the standby's member waits than the primary's before it fences.
	Delay time.Duration `yaml:"delay"`
	// Timeout limits one run of a fence agent.
	Timeout time.Duration `yaml:"timeout"`
}

// FenceDevice describes how to switch off the host of a member.
type FenceDevice struct {
	Member  string   `yaml:"member"`
	Agent   string   `yaml:"agent"`   // path of a program with the interface of ClusterLabs' fence agents
	Options []string `yaml:"options"` // each has the form name=value
}

const (
	fenceCheckInterval = time.Minute
	// statusOff is the exit status of the action "status" for a host that is switched off.
	statusOff = 2
)

// Device returns the fence device of a member, or nil.
func (f *Fence) Device(member string) *FenceDevice {
	i := slices.IndexFunc(f.Devices, func(d FenceDevice) bool { return d.Member == member })
	if i < 0 {
		return nil
	}
	return &f.Devices[i]
}

// run runs the fence agent for a member's host. The action and the options are passed on standard input, one
// name=value on each line (FenceAgentAPI in ClusterLabs' fence-agents).
func (f *Fence) run(ctx context.Context, member, action string) error {
	d := f.Device(member)
	if d == nil {
		return fmt.Errorf("%s has no fence device", member)
	}
	input := strings.Join(append(slices.Clip(d.Options), "action="+action), "\n") + "\n"
	agent := run.Command{Args: []string{d.Agent}, Input: []byte(input), Secrets: d.Options, Timeout: f.Timeout, Keep: run.Capabilities | run.Priority}
	if err := agent.Run(ctx); err != nil {
		return fmt.Errorf("%s for %s: %w", d.Agent, member, err)
	}
	return nil
}

// reportsOff reports whether err is the result of the action "status" for a host that is switched off.
func reportsOff(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == statusOff
}

// cloudTimeouts holds the default of the option power_timeout, in seconds, for the agents of devices that are known
// to be slow.
var cloudTimeouts = map[string]float64{"fence_aws": 60, "fence_gce": 60, "fence_azure_arm": 150}

// declaredTime returns the time that the agent's options allow for switching a host off.
func (d *FenceDevice) declaredTime() time.Duration {
	seconds := map[string]float64{"power_timeout": cloudTimeouts[filepath.Base(d.Agent)]}
	for _, option := range d.Options {
		name, value, _ := strings.Cut(option, "=")
		if n, err := strconv.ParseFloat(value, 64); err == nil {
			seconds[strings.ReplaceAll(name, "-", "_")] = n
		}
	}
	return time.Duration((seconds["delay"] + seconds["power_wait"] + seconds["power_timeout"]) * float64(time.Second))
}

// SlowDevice returns a warning if the device of a member may need longer than Delay or Timeout, and otherwise "".
// status is the time that the device has needed to report the power status, or 0 if that is unknown.
func (f *Fence) SlowDevice(member string, status time.Duration) string {
	d := f.Device(member)
	if d == nil {
		return ""
	}
	needs := max(d.declaredTime(), 2*status) // an agent sends the order, and then asks for the status
	var risks []string
	if needs > f.Delay {
		risks = append(risks, fmt.Sprintf("raise watchdog.fence.delay (%v), or a broken link may switch off both hosts", f.Delay))
	}
	if needs > f.Timeout {
		risks = append(risks, fmt.Sprintf("raise watchdog.fence.timeout (%v), or fencing may fail", f.Timeout))
	}
	if len(risks) == 0 {
		return ""
	}
	return fmt.Sprintf("the fence device of %s may need %v: %s", member, needs.Round(time.Second/10), strings.Join(risks, "; "))
}

// Check asks the device of a member for the power status, for at most the given time. It returns a warning if that
// fails or the device is slow, and otherwise "".
func (f *Fence) Check(ctx context.Context, member string, limit time.Duration) string {
	limited, began := Fence{Devices: f.Devices, Timeout: min(f.Timeout, limit)}, time.Now()
	err := limited.run(ctx, member, "status")
	slow := f.SlowDevice(member, time.Since(began))
	if err == nil || reportsOff(err) {
		return slow
	}
	return strings.TrimSuffix(fmt.Sprintf("watchdog.fence.devices: %v; %s", err, slow), "; ")
}

// deviceCheck is the result of asking the partner's fence device for the power status.
type deviceCheck struct {
	fault string        // empty after a success
	took  time.Duration // duration of the last successful check
	// hasStatus is true if a check has ever succeeded. A simple agent may know only the action "off".
	hasStatus bool
}

// powerStatus asks the fence device whether a member's host is off.
func (w *Watchdog) powerStatus(ctx context.Context, member string) (off bool, err error) {
	if err = w.fenceAgent(ctx, member, "status"); reportsOff(err) {
		return true, nil
	}
	return false, err
}

// checkFenceDevice regularly asks the partner's fence device for the power status, until ctx ends.
func (w *Watchdog) checkFenceDevice(ctx context.Context) {
	if w.cfg.twoHosts() != takeover.Fence {
		return
	}
	for {
		other := w.awaitPartner(ctx)
		if other == nil {
			return
		}
		check, wait, began := valueOf(&w.partner.device), fenceCheckInterval, time.Now()
		off, err := w.powerStatus(ctx, other.Name)
		if err != nil {
			check.fault = err.Error()
		} else {
			check = deviceCheck{took: time.Since(began), hasStatus: true}
		}
		if off {
			if _, responds := w.discoverMembers(ctx, helloRequest{})[other.Name]; responds {
				check.fault = "the fence device reports that " + other.Name + " is off, but that member responds"
			}
		}
		if check.fault != "" {
			wait /= 6
		}
		if ctx.Err() == nil {
			w.partner.device.Store(&check)
		}
		if !sleep.For(ctx, wait) {
			return
		}
	}
}
