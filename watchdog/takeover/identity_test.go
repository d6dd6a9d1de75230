package takeover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestRelaxedStrictSplits checks that a host which has committed alone after the end of strict replication is not
// discarded in favor of a takeover that relied on strict.
func TestRelaxedStrictSplits(t *testing.T) {
	now := time.Now()
	alone := Identity{Cluster: "b", Now: now, Idle: time.Hour, Takeovers: []cluster.Takeover{{From: "a", To: "b", Member: "h1", Strict: true}}}
	survivor := Identity{Cluster: "c", Now: now, Takeovers: []cluster.Takeover{{From: "a", To: "c", Member: "h2", At: now.Add(-time.Minute), Manual: true, Strict: true}}}
	for relaxed, want := range map[bool][2]Relation{false: {Superseded, Supersedes}, true: {Split, Split}} {
		alone.Relaxed = relaxed
		if got := [2]Relation{Meet(alone, survivor), Meet(survivor, alone)}; got != want {
			t.Errorf("relaxed %v: %v, want %v", relaxed, got, want)
		}
	}
}

// TestMeet checks when an old cluster is discarded in favor of one in which h2 has taken over a minute ago (S11).
func TestMeet(t *testing.T) {
	now := time.Unix(1e9, 0)
	type change = func(old *Identity, fork *cluster.Takeover)
	var (
		stopped  = func(old *Identity, _ *cluster.Takeover) { old.Idle = time.Hour }
		accepted = func(_ *Identity, fork *cluster.Takeover) { fork.LossAccepted = true }
		lossless = func(_ *Identity, fork *cluster.Takeover) { fork.Strict = true }
		clockSet = func(_ *Identity, fork *cluster.Takeover) { fork.At = now.Add(2 * time.Hour) }
		needs    = func(voters ...string) change {
			return func(old *Identity, _ *cluster.Takeover) { old.Needs = Needed(voters) }
		}
		tookOver = func(manual bool) change {
			return func(old *Identity, _ *cluster.Takeover) {
				old.Cluster = "d"
				old.Takeovers = append(old.Takeovers, cluster.Takeover{From: "b", To: "d", Member: "h1", At: now.Add(-2 * time.Hour), Manual: manual})
			}
		}
	)
	for name, c := range map[string]struct {
		changes []change
		want    Relation
	}{
		"it has no majority without h2":            {[]change{needs("h1", "h2")}, Superseded},
		"it has a majority without h2":             {[]change{needs("h1", "h2", "h3")}, Split},
		"h2 had given up its vote":                 {[]change{needs("h1")}, Split},
		"it needs h2 only after its own takeover":  {[]change{tookOver(false), needs("h1", "h2")}, Split},
		"it had stopped, and the loss is accepted": {[]change{stopped, accepted}, Superseded},
		"it ran on, and the loss is accepted":      {[]change{accepted}, Split},
		"it had stopped, and may have commits":     {[]change{stopped}, Split},
		"the age of the takeover is unknown":       {[]change{stopped, accepted, clockSet}, Split},
		"it had stopped, and was strict":           {[]change{stopped, lossless}, Superseded},
		"it ran on, and was strict":                {[]change{lossless}, Split},
		"it stayed strict in its own takeover":     {[]change{stopped, lossless, tookOver(false)}, Superseded},
		"an operator has suspended strict there":   {[]change{stopped, lossless, tookOver(true)}, Split},
	} {
		// Both clusters descend from an earlier takeover.
		earlier := cluster.Takeover{From: "a", To: "b", Member: "h1", At: now.Add(-24 * time.Hour), Manual: true}
		old := Identity{Cluster: "b", Now: now, Idle: time.Second, Takeovers: []cluster.Takeover{earlier}}
		fork := cluster.Takeover{From: "b", To: "c", Member: "h2", At: now.Add(-time.Minute)}
		for _, change := range c.changes {
			change(&old, &fork)
		}
		taken := Identity{Cluster: "c", Now: now, Needs: []string{"h2"}, Takeovers: []cluster.Takeover{earlier, fork}}
		want := [2]Relation{c.want, map[Relation]Relation{Superseded: Supersedes, Split: Split}[c.want]}
		if got := [2]Relation{Meet(old, taken), Meet(taken, old)}; got != want {
			t.Errorf("%s: the relations are %v, want %v", name, got, want)
		}
	}
}
