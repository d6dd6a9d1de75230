package agent

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// processState is the state of a process according to /proc/PID/stat (see proc(5)).
type processState struct {
	letter  byte   // state letter such as R, S, D or T; 0 if unknown
	cpuTime string // user and system CPU time, in clock ticks
}

// stateOfProcess returns the state of process pid. The state is unknown unless the working directory of the
// process is the data directory dir. That excludes a process ID from another container, which either does not
// exist here or names an unrelated process.
func stateOfProcess(dir string, pid int) processState {
	if pid == 0 {
		return processState{}
	}
	if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err != nil || cwd != dir {
		return processState{}
	}
	content, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return processState{}
	}
	return parseProcessState(string(content))
}

// parseProcessState parses a line of the form "PID (NAME) STATE ...". NAME may contain any character.
func parseProcessState(stat string) processState {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 13 {
		return processState{}
	}
	return processState{letter: fields[0][0], cpuTime: fields[11] + "+" + fields[12]}
}

func (s processState) unknown() bool { return s.letter == 0 }

// stopped reports whether the process was stopped by a signal or a debugger.
func (s processState) stopped() bool { return s.letter == 'T' || s.letter == 't' }

// sleeps reports whether the process is waiting for something other than disk I/O.
func (s processState) sleeps() bool { return s.letter == 'S' || s.letter == 'I' }

// activity tracks a process across successive observations.
type activity struct {
	last processState
	// idle is the time since which every observation has found the process idle with unchanged CPU time. It
	// is zero if the process is not idle.
	idle time.Time
}

// observe returns the activity updated with a new observation.
func (a activity) observe(now time.Time, s processState, idle bool) activity {
	next := activity{last: s, idle: a.idle}
	switch {
	case !idle:
		next.idle = time.Time{}
	case a.idle.IsZero() || a.last.cpuTime != s.cpuTime:
		next.idle = now
	}
	return next
}
