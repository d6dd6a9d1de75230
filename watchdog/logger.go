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

// raftSink hands raft's log lines on. Its warnings come with every failed heartbeat,
// several a second; each is said once a minute, with a count. What it calls info is
// said by this package itself where it matters.
type raftSink struct {
	log *slog.Logger

	mu struct {
		sync.Mutex
		lines map[string]*logthrottle.Throttle
	}
}

// newRaftLogger returns raft's logger on top of log.
func newRaftLogger(log *slog.Logger) hclog.Logger {
	s := &raftSink{log: log}
	s.mu.lines = make(map[string]*logthrottle.Throttle)
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Level: hclog.Off, Output: io.Discard})
	l.RegisterSink(s)
	return l
}

// ordinary are warnings of raft about what each start and each change of the leader have. That there is no leader this package says.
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

// withoutCounts leaves out terms, indexes and times, which differ each time that the same thing happens.
func withoutCounts(args []any) []any {
	return slices.DeleteFunc(slices.Clone(args), func(a any) bool {
		switch a.(type) {
		case uint64, time.Duration:
			return true
		}
		return false
	})
}

// throttle returns the throttle of a line.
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

// plain turns hclog's own kinds of values into text.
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
