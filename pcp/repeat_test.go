package pcp

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// effectOf runs a command, and describes its result.
func (f *fixture) effectOf(c *Client, give commandFunc) string {
	var e Effect
	_, err := give(f.Context(), c.OnEffect(func(got Effect) { e = got }))
	switch {
	case err != nil:
		return "error: " + err.Error()
	case e.Changed == nil:
		return "unknown"
	}
	return fmt.Sprintf("changed %t, would change %t", *e.Changed, e.WouldChange)
}

const (
	hasChanged  = "changed true, would change false"
	notChanged  = "changed false, would change false"
	wouldChange = "changed false, would change true"
)

func TestSecondRun(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	pause := func(ctx context.Context, c *Client) (string, error) {
		return c.Pause(ctx, 0, 0, func([]Session) error { return nil })
	}
	for _, tt := range []struct {
		name         string
		give         commandFunc
		first, again string // again is the result without IfNeeded
	}{
		{"detach", detach("h2"), hasChanged, "error: h2 is already detached"},
		{"attach", attach("h2"), hasChanged, "error: h2 is waiting, not detached"},
		{"vip move", move("10.77.0.100", "h2"), hasChanged, "error: h2 already holds 10.77.0.100/24"},
		{"promote", promote("h1"), notChanged, "error: h1 is already the primary"},
		{"failover", failover(false), hasChanged, notChanged},
		{"pause", pause, hasChanged, notChanged},
		{"resume", func(ctx context.Context, c *Client) (string, error) { return c.Resume(ctx) }, hasChanged, notChanged},
	} {
		first, epoch := f.effectOf(c.IfNeeded(), tt.give), f.log.State().Epoch
		got := [3]string{first, f.effectOf(c.IfNeeded(), tt.give), f.effectOf(c, tt.give)}
		if want := [3]string{tt.first, notChanged, tt.again}; got != want || f.log.State().Epoch != epoch {
			t.Errorf("%s: the runs give %q and epoch %d, want %q and %d", tt.name, got, f.log.State().Epoch, want, epoch)
		}
	}
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown})
	if got := f.effectOf(c.IfNeeded(), promote("h1")); !strings.HasPrefix(got, "error") {
		t.Errorf("promote of a primary that is down gives %q, want an error", got)
	}
}

// TestPromoteIfNeededJoins runs the command on a second host while the first one's switchover is in progress.
func TestPromoteIfNeededJoins(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Switchover, Target: "h2"})
	f.deps.Cluster = &finishing{Cluster: f.log, finish: func() {
		for _, p := range []cluster.Phase{cluster.PhaseDrain, cluster.PhaseBarrier, cluster.PhaseStop, cluster.PhasePromote} {
			f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: p, Backend: "h2"})
		}
		f.advance(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	}}
	f.start()
	if got := f.effectOf(f.client().IfNeeded(), promote("h2")); got != notChanged {
		t.Errorf("the result is %q, want %q", got, notChanged)
	}
}

// finishing calls finish when a request waits for the cluster state for the second time.
type finishing struct {
	Cluster
	waits  int
	finish func()
}

func (c *finishing) Changed() <-chan struct{} {
	if c.waits++; c.waits == 2 {
		c.finish()
	}
	return c.Cluster.Changed()
}

func TestDryRun(t *testing.T) {
	f := newFixture(t)
	f.start()
	c, epoch := f.client(), f.log.State().Epoch
	promote := func(node string) commandFunc {
		return func(ctx context.Context, c *Client) (string, error) {
			return c.Switchover(ctx, node, SwitchoverOptions{DryRun: true, Wait: time.Hour}, func(Event) error { return nil })
		}
	}
	rebuild := func(node string) commandFunc {
		return func(ctx context.Context, c *Client) (string, error) {
			return c.Rebuild(ctx, node, RebuildOptions{DryRun: true, InPlace: true}, func(Progress) error { return nil })
		}
	}
	got := [...]string{f.effectOf(c, promote("h2")), f.effectOf(c, promote("h4")), f.effectOf(c, rebuild("h2")), f.effectOf(c, rebuild("h1"))}
	if want := [...]string{wouldChange, "error: h4 has no agent", wouldChange, "error: h1 is the primary"}; got != want || f.log.State().Epoch != epoch {
		t.Errorf("the dry runs give %q and epoch %d, want %q and %d", got, f.log.State().Epoch, want, epoch)
	}
}

func TestUnsetIfNeeded(t *testing.T) {
	values := map[string]string{"pool.size": "7"}
	d := SharedDeps{
		Current: func() *cluster.Shared { return &cluster.Shared{Revision: 1, Values: values} },
		Values:  func(string, string) (map[string]string, error) { return map[string]string{}, nil },
		Text:    func(map[string]string) string { return "" },
	}
	change := ConfigChange{Unset: []string{"pool.idle", "pool.size"}}
	if _, err := d.next(change, nil); err == nil {
		t.Error("a key that is not shared is accepted without IfNeeded, want an error")
	}
	change.IfNeeded = true
	if next, err := d.next(change, nil); err != nil || fmt.Sprint(next.Changed) != "[pool.size]" {
		t.Errorf("next() = %+v, %v; want a change of pool.size", next, err)
	}
}

func TestAwaitsStream(t *testing.T) {
	for _, tt := range []struct {
		l    cluster.Local
		want bool
	}{
		{cluster.Local{Recovery: 5, Rebuilt: true}, true},
		{cluster.Local{Recovery: 5, Rebuilt: true, Work: cluster.Work{Kind: cluster.WorkStart, Idle: time.Minute}}, true},
		{cluster.Local{Recovery: 5, Rebuilt: true, Work: cluster.Work{Kind: cluster.WorkStart}}, false},
		{cluster.Local{Recovery: 5, Rebuilt: true, Replaying: true}, false},
		{cluster.Local{Recovery: 4, Rebuilt: true}, false},
		{cluster.Local{Recovery: 5}, false},
	} {
		if got := awaitsStream(&tt.l, 5); got != tt.want {
			t.Errorf("awaitsStream(%+v) = %t, want %t", tt.l, got, tt.want)
		}
	}
}
