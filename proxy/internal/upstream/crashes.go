package upstream

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// crashWindow is how long before the loss of a connection a warning may have arrived, and still concern the same crash.
const crashWindow = 5 * time.Second

// ListenTime is how long pgproxy waits for a warning before it probes a server that has closed a connection without one.
// A socket closes before the postmaster learns that its process has died. An immediate probe would therefore keep its own
// process sending just when the postmaster signals it, and PostgreSQL then omits the warning. On a standby, that process
// may be the only witness.
const ListenTime = 100 * time.Millisecond

// NoteCrashWarning records that a backend has ended a session's connection with SQLSTATE 57P02.
func (c *Cluster) NoteCrashWarning(backend string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.crashWarnings[backend] = time.Now()
}

// ExamineLoss probes a server that has just closed a connection without a warning. crashed is true if it has warned
// another connection of a crash, and running is true if it has not stopped at all. started identifies the server as
// pool.BackendConn.Started does, and opened is when the connection was opened.
func (c *Cluster) ExamineLoss(ctx context.Context, backend string, started uint64, opened time.Time) (crashed, running bool) {
	since := time.Now().Add(-crashWindow)
	if opened.After(since) {
		since = opened
	}
	for range 2 { // On an overloaded host, even the first probe may be too early.
		sleep.For(ctx, ListenTime)
		running = !c.warnedSince(backend, since) && c.StillRunning(ctx, backend, started)
		if !running {
			return c.warnedSince(backend, since), false
		}
	}
	return false, true
}

func (c *Cluster) warnedSince(backend string, t time.Time) bool {
	c.mu.Lock()
	ofSessions := c.mu.crashWarnings[backend]
	c.mu.Unlock()
	return ofSessions.After(t) || c.Vitals(backend).CrashWarning.After(t)
}
