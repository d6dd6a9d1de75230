package pcp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func (f *fixture) unloggedRows() {
	f.deps.UnloggedTables = func(context.Context) ([]string, error) { return []string{"app.public.carts"}, nil }
}

// logicalSlot gives the primary a slot of which no standby has a copy.
func (f *fixture) logicalSlot(mode cluster.SlotMode, overdue bool) {
	f.deps.LogicalSlots = func(context.Context) ([]cluster.SlotState, error) {
		return []cluster.SlotState{{Name: "orders", Overdue: overdue}}, nil
	}
	f.advance(cluster.Command{Kind: cluster.KindLogical, Logical: &cluster.Logical{Mode: mode, Slots: []cluster.LogicalSlot{{Name: "orders"}}}})
}

// TestPromoteRefusesLosses checks that a switchover destroys data only with consent, or to replace a failing primary.
func TestPromoteRefusesLosses(t *testing.T) {
	slot := func(mode cluster.SlotMode) func(*fixture) { return func(f *fixture) { f.logicalSlot(mode, true) } }
	both := func(f *fixture) { f.unloggedRows(); f.logicalSlot("", false) }
	for name, tt := range map[string]struct {
		prepare func(*fixture)
		options SwitchoverOptions
		refusal string // empty if the switchover begins
	}{
		"unlogged rows":          {prepare: (*fixture).unloggedRows, refusal: "app.public.carts; nothing was changed"},
		"a dry run":              {(*fixture).unloggedRows, SwitchoverOptions{DryRun: true}, "--lose-unlogged"},
		"a slot":                 {prepare: slot(""), refusal: "orders; nothing was changed"},
		"a slot without a flag":  {prepare: slot(cluster.SlotsFlagged), refusal: "--lose-slots"},
		"an overdue copy":        {prepare: slot(cluster.SlotsAll), refusal: "--lose-slots"},
		"logical_slots is off":   {prepare: slot(cluster.SlotsOff)},
		"only slots may be lost": {both, SwitchoverOptions{LoseSlots: true}, "--lose-unlogged"},
		"only rows may be lost":  {both, SwitchoverOptions{LoseUnlogged: true}, "--lose-slots"},
		"both may be lost":       {both, SwitchoverOptions{LoseSlots: true, LoseUnlogged: true}, ""},
		"the tables are unknown": {refusal: "--lose-unlogged", prepare: func(f *fixture) {
			f.deps.UnloggedTables = func(context.Context) ([]string, error) { return nil, errors.New("timeout") }
		}},
		"writes fail": {prepare: func(f *fixture) {
			both(f)
			f.apply(cluster.Command{Kind: cluster.KindOutage, Reason: "too many clients"})
		}},
		"the primary cannot write its files": {prepare: func(f *fixture) {
			both(f)
			f.local("h1", cluster.Local{Server: cluster.ServerPrimary, Timeline: 3, Storage: "the disk is full"})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.prepare(f)
			f.start()
			c := f.client()
			if err := c.CheckLosses(t.Context(), "h2", tt.options); (err == nil) != (tt.refusal == "") || !strings.Contains(fmt.Sprint(err), tt.refusal) {
				t.Errorf("CheckLosses() = %v, want the refusal %q", err, tt.refusal)
			}
			said := f.untilBegun(func(fn func(Event) error) (string, error) { return c.Switchover(t.Context(), "h2", tt.options, fn) })
			o := f.log.State().Operation
			if (o != nil) != (tt.refusal == "") || !strings.Contains(said, tt.refusal) {
				t.Fatalf("got the operation %+v and %q, want the refusal %q", o, said, tt.refusal)
			}
			if want := f.deps.UnloggedTables != nil; o != nil && o.Unlogged != want {
				t.Errorf("Operation.Unlogged = %t, want %t", o.Unlogged, want)
			}
		})
	}
}

// TestPromoteFindsLateRows fills an unlogged table while the switchover is being prepared.
func TestPromoteFindsLateRows(t *testing.T) {
	f := newFixture(t)
	var asked atomic.Bool
	f.deps.UnloggedTables = func(context.Context) (names []string, _ error) {
		if asked.Swap(true) {
			names = []string{"app.public.carts"}
		}
		return names, nil
	}
	f.start()
	said := f.untilBegun(func(fn func(Event) error) (string, error) { return f.client().Promote(t.Context(), "h2", 0, fn) })
	if o := f.log.State().Operation; o != nil || !strings.Contains(said, "--lose-unlogged") {
		t.Errorf("got the operation %+v and %q, want a refusal", o, said)
	}
}

// TestPromoteAwaitsCopy checks that a copy which is on its way causes no refusal.
func TestPromoteAwaitsCopy(t *testing.T) {
	f := newFixture(t)
	f.logicalSlot(cluster.SlotsAll, false)
	f.start()
	if err := f.client().CheckLosses(t.Context(), "h2", SwitchoverOptions{}); err != nil {
		t.Errorf("CheckLosses() = %v, want nil", err)
	}
	said := f.untilBegun(func(fn func(Event) error) (string, error) {
		return f.client().Promote(t.Context(), "h2", 0, func(e Event) error {
			if e.Kind == "slots_end" {
				f.local("h2", cluster.Local{Server: cluster.ServerStandby, Timeline: 3, Logical: &cluster.LogicalReport{Slots: []cluster.SlotState{{Name: "orders", Synced: true}}}})
				f.advance(cluster.Command{Kind: cluster.KindLogical, Logical: &cluster.Logical{
					Mode: cluster.SlotsAll, Slots: []cluster.LogicalSlot{{Name: "orders", Protected: true, Held: true}}, Holders: []string{"h2"},
				}})
			}
			return fn(e)
		})
	})
	if f.log.State().Operation == nil {
		t.Errorf("promote has said %q, want a switchover", said)
	}
}
