package scenario

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// busyStatementTimeout is how long the writer waits for a statement while the hosts are overloaded.
const busyStatementTimeout = time.Minute

// BusyHosts returns a scenario that runs the given number of busy processes per CPU on every host, for the
// duration lasts, while clients write. The load must not cause a failover, expire a lease, move the virtual
// IP or end a session. If frozen is true, all processes of the primary are also suspended, which must cause
// exactly one failover.
func BusyHosts(lasts time.Duration, busy int, frozen bool) Scenario {
	s := Scenario{Name: "busy-hosts", What: fmt.Sprintf("Every host runs %d busy processes per CPU for %v", busy, lasts), GiveUp: busyStatementTimeout}
	if !frozen {
		s.Seamless, s.Lossless = true, true
		s.Break = func(ctx context.Context, r *Run) error {
			quiet, err := r.watchLogs()
			if err != nil {
				return err
			}
			err = r.whileBusy(ctx, lasts, busy, func(context.Context) error { return nil })
			return errors.Join(err, r.expectFailovers(ctx, 0), quiet())
		}
		return s
	}
	s.Name, s.What = "busy-hosts-frozen", s.What+", and all PostgreSQL processes of the primary are frozen (SIGSTOP)"
	s.Break = func(ctx context.Context, r *Run) error {
		return r.whileBusy(ctx, lasts, busy, func(ctx context.Context) error {
			if err := r.Primary.FreezeServer(); err != nil {
				return err
			}
			return r.failedOver(ctx)
		})
	}
	s.Mend = oneFailover
	return s
}

// whileBusy starts busy processes on all hosts, calls f, and then waits until the duration lasts has passed
// since the start.
func (r *Run) whileBusy(ctx context.Context, lasts time.Duration, busy int, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, lasts+2*waitTimeout)
	defer cancel()
	var all []*exec.Cmd
	defer func() {
		for _, cmd := range all {
			_ = cmd.Process.Kill() // the process may already have exited
			_ = cmd.Wait()
		}
	}()
	began := time.Now()
	for _, h := range r.Hosts {
		for range busy * runtime.NumCPU() {
			cmd, err := startBusy(h, lasts)
			if err != nil {
				return err
			}
			all = append(all, cmd)
		}
	}
	r.Log("%d processes are busy", len(all))
	if err := f(ctx); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Until(began.Add(lasts))):
	}
	r.mark("the load has ended")
	return nil
}

// startBusy starts a process that spins on a CPU and exits after the duration lasts. The process gets its own
// Unix session, because the scheduler treats all processes of a session as one group (see autogroup in
// sched(7)).
func startBusy(h *rig.Host, lasts time.Duration) (*exec.Cmd, error) {
	cmd := exec.Command("bash", "-c", fmt.Sprintf("while ((SECONDS < %d)); do :; done", int(lasts.Seconds())))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd, h.Net.Start(cmd)
}

// watchLogs records the current size of each pgproxy log. The returned function returns an error if a member
// has since logged an expired lease or a move of the virtual IP.
func (r *Run) watchLogs() (quiet func() error, err error) {
	sizes := map[*rig.Host]int64{}
	for _, h := range r.Hosts {
		info, err := os.Stat(h.MemberLog)
		if err != nil {
			return nil, fmt.Errorf("look at the log of %s: %w", h.Name, err)
		}
		sizes[h] = info.Size()
	}
	return func() error {
		var errs []error
		for _, h := range r.Hosts {
			errs = append(errs, quietLog(h, sizes[h], "has run out", "virtual IP released", "virtual IP acquired"))
		}
		return errors.Join(errs...)
	}, nil
}

// quietLog returns an error if the host's pgproxy log has one of the messages after the byte offset from.
func quietLog(h *rig.Host, from int64, messages ...string) error {
	text, err := os.ReadFile(h.MemberLog)
	if err != nil {
		return fmt.Errorf("read log of %s: %w", h.Name, err)
	}
	var errs []error
	for line := range bytes.Lines(text[min(from, int64(len(text))):]) {
		for _, bad := range messages {
			if strings.Contains(string(line), bad) {
				errs = append(errs, fmt.Errorf("%s: %s", h.Name, bytes.TrimSpace(line)))
			}
		}
	}
	return errors.Join(errs...)
}
