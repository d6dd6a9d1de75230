package pgproc

import (
	"testing"
	"time"
)

func TestWorkerTitle(t *testing.T) {
	for title, want := range map[string]bool{
		"postgres: checkpointer": true,
		"postgres: 15/main: checkpointer performing shutdown checkpoint":  true,
		"postgres: startup   recovering 000000010000000000000003 waiting": true,
		"postgres: 15/main: startup waiting for 00000002.history":         true,
		"/usr/bin/postgres\x00--single\x00-F":                             true,

		"postgres: startup app 10.0.0.1(4711) idle":             false,
		"postgres: app checkpointer [local] startup":            false,
		"postgres: archiver archiving 000000010000000000000003": false,
	} {
		if got := workerTitle.MatchString(title); got != want {
			t.Errorf("workerTitle matches %q: %t, want %t", title, got, want)
		}
	}
}

func TestAdvancedSince(t *testing.T) {
	for _, tt := range []struct {
		name string
		now  counters
		want bool
	}{
		{"writes a page", counters{bytes: 8192}, true},
		{"syncs", counters{syncing: true, wakeups: 3}, true},
		{"computes", counters{cpu: 400 * time.Millisecond}, true},
		{"polls the WAL senders", counters{bytes: 128, wakeups: 100, cpu: 10 * time.Millisecond}, false},
		{"replays a page", counters{bytes: 8192, wakeups: 5}, true},
		{"asks for WAL every 10 ms", counters{withoutWAL: true, bytes: 2 << 20, wakeups: 100}, false},
		{"fetches the next segment", counters{withoutWAL: true, bytes: 16 << 20, wakeups: 10}, true},
		{"hangs on the disk", counters{syncing: true}, false},
	} {
		if got := tt.now.advancedSince(counters{}, time.Second); got != tt.want {
			t.Errorf("a process that %s has advanced: %t, want %t", tt.name, got, tt.want)
		}
	}
}
