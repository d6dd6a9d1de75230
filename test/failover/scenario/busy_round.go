package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// busyTimeout limits each wait of a busy round. A restart needs a slow checkpoint on each server, and several on the primary.
const busyTimeout = 10 * time.Minute

// busyCondition makes a cluster busy. The function end undoes that, and returns the violations that the condition saw.
type busyCondition func(context.Context) (end func() error, err error)

func hasBusyRound(p site.Plan) bool {
	return slices.ContainsFunc(p.Faults, func(name string) bool {
		_, err := site.ParseBusy(name)
		return err == nil
	})
}

// drawBusy returns the injection for a busy round. t.host must be the primary's host, and t.other that of a standby.
func (c *Chaos) drawBusy(t target, b site.Busy) injection {
	s := t.busyChange(b.Change)
	var condition busyCondition
	var what string
	// The ranges span the default of failover.promote_wait, and the longest pause that a command accepts.
	takes := cmp.Or(b.Takes, t.between(15*time.Second, 45*time.Second))
	longerPause := 2 * takes
	switch b.Condition {
	case site.SlowCheckpoint:
		what, condition = fmt.Sprint("a checkpoint takes ", takes), t.slowCheckpoints(takes)
	case site.SlowReplay:
		hosts := except(t.Servers(), t.Primary)
		if t.random.IntN(3) == 0 {
			hosts = []*rig.Host{t.other}
		}
		what, condition = fmt.Sprintf("replay takes %v on %s", takes, names(hosts)), t.slowReplay(takes, hosts...)
		if s.isFault() && len(hosts) < len(t.Servers())-1 { // a ready standby can fetch the WAL that it lacks
			longerPause = 0
		}
	case site.SlowRecovery:
		what, condition = fmt.Sprint("the primary's crash recovery takes ", takes), t.slowReplay(takes, t.Primary)
		if !c.Asynchronous { // a ready standby has every acknowledged commit
			longerPause = 0
		}
	case site.ManySessions:
		what, condition, longerPause = fmt.Sprint(manySessions, " sessions write"), t.openSessions(s), 0
	}
	change := s.begin
	s.name, s.what, s.host, s.persists = b.Change, what+", and "+s.what, cmp.Or(s.host, t.host), false
	s.begin = func(ctx context.Context) error {
		end, err := condition(ctx)
		if err != nil {
			return err
		}
		t.operator.limit += longerPause
		t.operator.dueFrom = time.Now()
		failed := late.Within(ctx, busyTimeout, change)
		if err := c.settleBusy(ctx, t.Run); err != nil {
			return errors.Join(failed, err, end())
		}
		// The cluster is usable, so the round also checks the other rules.
		t.violations = errors.Join(failed, end())
		return nil
	}
	return s
}

// settleBusy waits until writes have returned, and then until the cluster is healthy.
func (c *Chaos) settleBusy(ctx context.Context, r *Run) error {
	err := late.Within(ctx, busyTimeout, func(ctx context.Context) error { return r.Writer.AwaitAcked(ctx, time.Now(), 20) })
	if err != nil {
		return fmt.Errorf("rule 12: %w", err)
	}
	return await.Poll(ctx, "the busy cluster has settled", func(ctx context.Context) error { return c.settle(ctx, r) }, await.Limit(busyTimeout))
}

// busyChange returns an injection whose begin performs the whole change.
func (t target) busyChange(name string) injection {
	switch name {
	case "promote":
		return t.plannedCommand("promote", t.other.Name, "--yes")
	case "restart":
		return t.plannedCommand("restart", "--yes")
	case "recover":
		return t.plannedCommand("recover", t.other.Name, "--yes").damaging(t.other)
	case "backend-killed":
		return killBackend(t)
	}
	all := slices.Concat(faults, siteFaults)
	return all[slices.IndexFunc(all, func(f fault) bool { return f.name == name })].on(t)
}

// plannedCommand returns an injection that runs a command, which must succeed. The command may first refuse a long pause
// if it has changed nothing.
func (t target) plannedCommand(args ...string) injection {
	const accept = "--accept-pause"
	return injection{
		what: "an operator runs pgproxy " + strings.Join(args, " "), part: "operator",
		begin: func(ctx context.Context) error {
			before, err := t.rolesAndStarts(ctx)
			if err != nil {
				return err
			}
			out, err := t.host.PCP(ctx, args...)
			if err == nil || !strings.Contains(out, accept) {
				return err
			}
			t.Log("  the command refuses, and the operator adds %s:\n%s", accept, strings.TrimSpace(out))
			if after, err := t.rolesAndStarts(ctx); err != nil || !slices.Equal(after, before) {
				return errors.Join(fmt.Errorf("after the refusal, the servers are %q, want %q", after, before), err)
			}
			_, err = t.host.PCP(ctx, append(args, accept)...)
			return err
		},
	}
}

// rolesAndStarts returns the role and the start time of each server.
func (r *Run) rolesAndStarts(ctx context.Context) (all []string, err error) {
	err = each(r.Servers(), func(h *rig.Host) error {
		state, err := h.Query(ctx, "SELECT format('standby=%s started=%s', pg_is_in_recovery(), pg_postmaster_start_time())")
		all = append(all, h.Name+" "+state)
		return err
	})
	return all, err
}

// killBackend kills one process of a server, as the OOM killer does. The postmaster survives and begins crash recovery.
func killBackend(t target) injection {
	return injection{
		what: "a backend of " + t.host.Name + " is killed", part: "server of " + t.host.Name, mayReplace: t.host.Name,
		begin: func(ctx context.Context) error {
			text, err := t.host.Query(ctx, "SELECT pid FROM pg_stat_activity WHERE usename = '"+pgserver.AppUser+"' ORDER BY query_start DESC NULLS LAST")
			pid, invalid := strconv.Atoi(text)
			if err := errors.Join(err, invalid); err != nil {
				return fmt.Errorf("find a backend: %w", err)
			}
			return pgserver.Signal([]int{pid}, syscall.SIGKILL)
		},
	}
}
