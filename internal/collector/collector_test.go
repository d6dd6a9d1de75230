package collector

import (
	"runtime"
	"runtime/metrics"
	"testing"
	"time"
)

func TestGCPercent(t *testing.T) {
	for live, want := range map[uint64]int{0: 400, 5 << 20: 400, 12 << 20: 200, 13 << 20: 100, 1 << 40: 100} {
		if got := gcPercent(live); got != want {
			t.Errorf("%d bytes in use: %d, want %d", live, got, want)
		}
	}
}

// TestCollectorFollowsTheHeap: a large heap gets no more room than the runtime would give it, and a small one gets it again.
func TestCollectorFollowsTheHeap(t *testing.T) {
	await := func(what string, holds func(percent uint64) bool) {
		t.Helper()
		percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		for end := time.Now().Add(time.Minute); time.Now().Before(end); runtime.GC() {
			if metrics.Read(percent); holds(percent[0].Value.Uint64()) {
				return
			}
		}
		t.Fatalf("%s: GOGC is %d", what, percent[0].Value.Uint64())
	}
	t.Setenv("GOGC", "")
	Pace()
	await("a small heap", func(percent uint64) bool { return percent > 100 })
	large := make([]byte, garbageRoom)
	await("a large heap", func(percent uint64) bool { return percent == 100 })
	runtime.KeepAlive(large)
	await("a small heap again", func(percent uint64) bool { return percent > 100 })
}
