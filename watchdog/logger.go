package watchdog

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// raftSink forwards Raft's log lines to slog. Raft warns about every failed heartbeat, several times a
// second, so each distinct warning is logged once a minute with a count. Raft's info lines are logged at
// debug level, because this package logs the important events itself.
type raftSink struct {
	log *slog.Logger

	mu struct {
		sync.Mutex
		lines map[string]*logthrottle.Throttle
	}
}

// newRaftLogger returns a logger for Raft that writes to log.
func newRaftLogger(log *slog.Logger) hclog.Logger {
	s := &raftSink{log: log}
	s.mu.lines = make(map[string]*logthrottle.Throttle)
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Level: hclog.Off, Output: io.Discard})
	l.RegisterSink(s)
	return l
}

// routineWarnings are Raft warnings that occur at every start and leader change. They are logged at debug
// level. logLeader reports a missing leader instead.
var routineWarnings = []string{"heartbeat timeout reached, starting election", "appendEntries rejected, sending older logs"}

// Accept implements hclog.SinkAdapter.
func (s *raftSink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	if level < hclog.Warn || slices.Contains(routineWarnings, msg) {
		if s.log.Enabled(context.Background(), slog.LevelDebug) {
			s.log.Debug("raft: "+msg, formatArgs(args)...)
		}
		return
	}
	args = formatArgs(args)
	if n := s.throttle(msg + fmt.Sprint(withoutCounts(args)...)).Count(""); n > 0 {
		s.log.Warn("raft: "+msg, append(args, "times", n)...)
	}
}

// withoutCounts removes terms, indexes and durations from log arguments, so that repetitions of a warning
// compare equal.
func withoutCounts(args []any) []any {
	return slices.DeleteFunc(slices.Clone(args), func(a any) bool {
		switch a.(type) {
		case uint64, time.Duration:
			return true
		}
		return false
	})
}

// throttle returns the rate limiter for a log line, creating it if necessary.
func (s *raftSink) throttle(line string) *logthrottle.Throttle {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.mu.lines[line]
	if t == nil {
		if len(s.mu.lines) >= 100 {
			clear(s.mu.lines)
		}
		t = new(logthrottle.Throttle)
		s.mu.lines[line] = t
	}
	return t
}

// formatArgs returns a copy of args with hclog.Format values converted to strings.
func formatArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			if format, ok := f[0].(string); ok {
				a = fmt.Sprintf(format, f[1:]...)
			}
		}
		out[i] = a
	}
	return out
}
