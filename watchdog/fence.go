package watchdog

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/takeover"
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
	fenceRetry         = 2 * time.Second // pause after a failed attempt to fence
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
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, d.Agent)
	cmd.Stdin = strings.NewReader(strings.Join(append(slices.Clip(d.Options), "action="+action), "\n") + "\n")
	// Kill the agent's children too, so that none switches the host off after the attempt was given up.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s for %s: no result within %v", d.Agent, member, f.Timeout)
	}
	text := strings.TrimSpace(string(out))
	return fmt.Errorf("%s for %s: %w: %.200s", d.Agent, member, err, text[strings.LastIndexByte(text, '\n')+1:])
}

// fenceHost switches off a member's host, and reports whether the fence agent has confirmed that.
func (w *Watchdog) fenceHost(ctx context.Context, member string) bool {
	w.log.Warn("watchdog: switching off the host of a silent member", "member", member)
	err := w.cfg.Fence.run(ctx, member, "off")
	if err == nil {
		return true
	}
	w.log.Error("watchdog: fencing has failed, so this member does not take over", "err", err)
	select {
	case <-ctx.Done():
	case <-time.After(fenceRetry):
	}
	return false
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
		fault, wait := "", fenceCheckInterval
		err := w.cfg.Fence.run(ctx, other.Name, "status")
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == statusOff {
			if _, responds := w.discoverMembers(ctx, helloRequest{})[other.Name]; responds {
				fault = "the fence device reports that " + other.Name + " is off, but that member responds"
			}
		} else if err != nil {
			fault = err.Error()
		}
		if fault != "" {
			wait /= 6
		}
		if ctx.Err() == nil {
			w.partner.deviceFault.Store(&fault)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
	}
}
