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
