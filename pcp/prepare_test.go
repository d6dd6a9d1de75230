package pcp

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// untilBegun runs a command until it has begun an operation. It returns the command's events and its error as one text.
func (f *fixture) untilBegun(command func(fn func(Event) error) (string, error)) (said string) {
	_, err := command(func(e Event) error {
		if said += e.Text + "\n"; strings.HasSuffix(e.Kind, "_begins") {
			return context.Canceled
		}
		return nil
	})
	return said + fmt.Sprint(err)
}

func TestExpectedPause(t *testing.T) {
	for _, tt := range []struct {
		name                     string
		checkpoint, replay, hold time.Duration // seconds
		accept, begins           bool
		want                     string
	}{
		{name: "idle", begins: true, want: "the expected pause of writes is 1s\n"},
		{name: "both at once", checkpoint: 22, replay: 20, hold: 5, begins: true, want: "is 23s, because a checkpoint on h1 takes about 22s\n"},
		{name: "checkpoint", checkpoint: 40, want: "takes about 40s; the limit is 30s, so try again under less load, or use --accept-pause; nothing was changed"},
		{name: "replay", replay: 45, want: "the replay of the WAL on h2 takes about 45s; the limit is 30s"},
		{name: "hold.timeout", checkpoint: 40, hold: 60, begins: true, want: "is 41s"},
		{name: "accepted", replay: 45, accept: true, begins: true, want: "is 46s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.local("h1", cluster.Local{Server: cluster.ServerPrimary, End: 100})
			f.local("h2", cluster.Local{Server: cluster.ServerStandby, End: 100, Replayed: 100 - cluster.LSN(tt.replay), ReplayTime: tt.replay * time.Second, SlowReplayFor: time.Minute})
			f.deps.HoldTimeout = func() time.Duration { return tt.hold * time.Second }
			f.deps.Checkpoints = func(context.Context) cluster.Checkpoints {
				return cluster.Checkpoints{Done: true, Last: tt.checkpoint * time.Second}
			}
			f.start()
			before := f.log.State().Epoch
			said := f.untilBegun(func(fn func(Event) error) (string, error) {
				return f.client().Switchover(t.Context(), "h2", SwitchoverOptions{AcceptPause: tt.accept}, fn)
			})
			s := f.log.State()
			if begun := s.Epoch > before; begun != tt.begins || begun && !s.Operation.Prepared || !strings.Contains(said, tt.want) {
				t.Errorf("got the operation %+v and %q; want a prepared operation: %t, and %q", s.Operation, said, tt.begins, tt.want)
			}
		})
	}
}

// TestTargetCatchesUp checks that a backlog that shrinks is awaited for longer than catchUpPatience, with its progress.
func TestTargetCatchesUp(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.local("h1", cluster.Local{Server: cluster.ServerPrimary, End: 100})
	reports, left := f.deps.Reports, 14
	f.deps.Reports = func(ctx context.Context) (map[string]cluster.Reported, error) {
		f.report("h2", func(r *cluster.Reported) {
			left = max(left-1, 0)
			r.Local = &cluster.Local{
				Backend: "h2", Server: cluster.ServerStandby, End: 100, Replayed: 100 - cluster.LSN(left), ReplayTime: time.Duration(left) * time.Minute,
				Work: cluster.Work{Kind: cluster.WorkReplay},
			}
		})
		return reports(ctx)
	}
	f.deps.Checkpoints = func(context.Context) cluster.Checkpoints { return cluster.Checkpoints{Done: true} }
	f.start()
	said := ""
	got, err := f.client().PrepareSwitchover(t.Context(), "h2", false, func(e Event) error { said += e.Text; return nil })
	if want := "the expected pause of writes is 1s"; got != want || err != nil || !strings.Contains(said, "replay, about") {
		t.Errorf("PrepareSwitchover = %q, %v after %q; want %q after the progress of the replay", got, err, said, want)
	}
}

func TestPromoteDuringCrashRecovery(t *testing.T) {
	for _, tt := range []struct {
		name                 string
		synchronous          string
		weak, accept, begins bool
	}{
		{name: "asynchronous"},
		{name: "loss accepted", accept: true, begins: true},
		{name: "synchronous", synchronous: "h2", begins: true},
		{name: "synchronous standby unavailable", synchronous: "h4"},
		{name: "synchronous_commit off for a role", synchronous: "h2", weak: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.deps.Observations = func() map[string]cluster.Observation { return nil }
			f.local("h1", cluster.Local{Server: cluster.ServerStarting, Work: cluster.Work{Kind: cluster.WorkCrashRecovery, Fraction: 0.4}})
			f.local("h2", cluster.Local{Server: cluster.ServerStandby, SystemID: 7, Timeline: 3})
			f.apply(cluster.Command{Kind: cluster.KindSetFailover, Off: true})
			if tt.synchronous != "" {
				f.apply(cluster.Command{Kind: cluster.KindSync, Sync: cluster.Sync{Method: cluster.SyncFirst, Num: 1, Listed: 1, Standbys: []string{tt.synchronous}}})
			}
			if tt.weak {
				f.apply(cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemDurability, Reason: "off"})
			}
			f.start()
			advice := "the primary is in crash recovery, 40%; waiting loses nothing; to promote a standby at once, run pgproxy promote h2"
			if tt.accept || !tt.begins {
				advice += " --accept-loss"
			}
			if got := fmt.Sprintf("%#v", f.deps.Status(t.Context()).Problems); !strings.Contains(got, advice+`"`) {
				t.Errorf("the problems are %s, want %q", got, advice)
			}
			said := f.untilBegun(func(fn func(Event) error) (string, error) {
				if tt.accept {
					return f.client().AcceptLoss(t.Context(), "h2", fn)
				}
				return f.client().Promote(t.Context(), "h2", 0, fn)
			})
			s := f.log.State()
			if o := s.Operation; (o != nil && o.Kind == cluster.Failover && o.Target == "h2") != tt.begins || (s.Successor == "h2") != tt.accept ||
				!tt.begins && !strings.Contains(said, "--accept-loss") {
				t.Errorf("got the operation %+v, the successor %q and %q; want %+v", o, s.Successor, said, tt)
			}
		})
	}
}
