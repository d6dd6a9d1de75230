package agent

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// processState is what the kernel says of a process (proc(5), /proc/PID/stat).
type processState struct {
	letter  byte   // R, S, D, T, t, ...; 0: not known
	cpuTime string // processor time in ticks, of the user and of the system
}

// stateOfProcess reads the state of a process of the server in dir; unknown if pid is not one. A pid from
// another container does not exist here, or is another process.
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

// parseProcessState reads "PID (NAME) STATE ...". The name may hold anything.
func parseProcessState(stat string) processState {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 13 {
		return processState{}
	}
	return processState{letter: fields[0][0], cpuTime: fields[11] + "+" + fields[12]}
}

func (s processState) unknown() bool { return s.letter == 0 }

// stopped: by a signal, or by a debugger.
func (s processState) stopped() bool { return s.letter == 'T' || s.letter == 't' }

// sleeps: it waits for something that is no disk.
func (s processState) sleeps() bool { return s.letter == 'S' || s.letter == 'I' }

// activity is what a process has done since it was first looked at.
type activity struct {
	last processState
	idle time.Time // since when every look has found it idle, with no processor time used; zero: it is not
}

// observe returns a after another look.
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
