// Package collector has the garbage collector run less often while the heap is small. It has no goroutine of its own.
package collector

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// garbageRoom is how much garbage a small heap may have before it is collected, in bytes. The runtime would collect
// whenever the heap has doubled, and go through the catalogs for each few hundred logins.
const garbageRoom = 24 << 20

// Pace keeps the garbage collector to garbageRoom from now on, unless the operator has set GOGC.
func Pace() {
	if os.Getenv("GOGC") == "" {
		pace(100)
	}
}

// pace sets the collector's percentage, which is inForce, and has itself called again behind the next collection.
func pace(inForce int) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	percent := gcPercent(live[0].Value.Uint64())
	if percent != inForce {
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new(*int), pace, percent) // one without a pointer might share its memory with an object that stays
}

// gcPercent returns GOGC for so many bytes in use. It moves in large steps, since each stops the world.
func gcPercent(live uint64) int { return 100 * int(min(max(garbageRoom/max(live, 1), 1), 4)) }
