package upstream

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestExamineLoss models a server with one other connection, which gets no warning if a probe has just used it.
func TestExamineLoss(t *testing.T) {
	const probeTakes, never = 20 * time.Millisecond, time.Hour
	for _, tt := range []struct {
		name             string
		signalAfter      time.Duration // when the postmaster signals the other processes
		stopped          bool
		crashed, running bool
	}{
		{name: "crash", signalAfter: time.Millisecond, crashed: true},
		{name: "crash with a slow postmaster", signalAfter: 150 * time.Millisecond, crashed: true},
		{name: "connection reset", signalAfter: never, running: true},
		{name: "server killed", signalAfter: never, stopped: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lost := time.Now()
				signal, missed := lost.Add(tt.signalAfter), false
				var c Cluster
				c.StillRunning = func(context.Context, string, uint64) bool {
					before := time.Now().Before(signal)
					time.Sleep(probeTakes)
					after := time.Now().After(signal)
					missed = missed || before && after
					return !after && !tt.stopped
				}
				c.Vitals = func(string) (v cluster.Vitals) {
					if time.Now().After(signal) && !missed {
						v.CrashWarning = signal
					}
					return v
				}
				crashed, running := c.ExamineLoss(t.Context(), "h2", 1, lost.Add(-time.Minute))
				if crashed != tt.crashed || running != tt.running {
					t.Errorf("ExamineLoss = crashed %t, running %t; want %t, %t", crashed, running, tt.crashed, tt.running)
				}
			})
		})
	}
}
