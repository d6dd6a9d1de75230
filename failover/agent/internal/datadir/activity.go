package datadir

import (
	"fmt"
	"os"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// ProcessState is the state of a process according to /proc/PID/stat (see proc(5)).
type ProcessState struct {
	letter  byte          // state letter such as R, S, D or T; 0 if unknown
	cpuTime time.Duration // user and system CPU time
}

// StateOfProcess returns the state of process pid. The state is unknown unless the working directory of the
// process is the data directory dir. That excludes a process ID from another container, which either does not
// exist here or names an unrelated process.
func StateOfProcess(dir string, pid int) ProcessState {
	if pid == 0 {
		return ProcessState{}
	}
	if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err != nil || cwd != dir {
		return ProcessState{}
	}
	s := pgproc.Stat(pid)
	if s.State == "" {
		return ProcessState{}
	}
	return ProcessState{letter: s.State[0], cpuTime: pgproc.CPUTime(s)}
}

// Unknown reports whether the process is not visible, or does not belong to the server.
func (s ProcessState) Unknown() bool { return s.letter == 0 }

// Stopped reports whether the process was stopped by a signal or a debugger.
func (s ProcessState) Stopped() bool { return s.letter == 'T' || s.letter == 't' }

// Sleeps reports whether the process is waiting for something other than disk I/O.
func (s ProcessState) Sleeps() bool { return s.letter == 'S' || s.letter == 'I' }

// Activity tracks a process across successive observations.
type Activity struct {
	last ProcessState
	// Idle is the time since which every observation has found the process idle with unchanged CPU time. It
	// is zero if the process is not idle.
	Idle time.Time
}

// Observe returns the activity updated with a new observation.
func (a Activity) Observe(now time.Time, s ProcessState, idle bool) Activity {
	next := Activity{last: s, Idle: a.Idle}
	switch {
	case !idle:
		next.Idle = time.Time{}
	case a.Idle.IsZero() || a.last.cpuTime != s.cpuTime:
		next.Idle = now
	}
	return next
}
