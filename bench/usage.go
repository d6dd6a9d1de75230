package main

import (
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// usage is the processor time that was used until a moment, by all processes.
type usage struct {
	at             time.Time
	proxy, servers time.Duration
	machine        time.Duration
}

// usage reads the clocks. A server process that ends meanwhile is counted twice or not at all, itself and with its parent, so they are
// read again then. Where processes end all the time, each has used little.
func (s *system) usage() (u usage) {
	proxy, servers := s.processes()
	for range 4 {
		u = usage{at: time.Now(), proxy: cpuTime(proxy), servers: cpuTime(servers), machine: busyTime()}
		counted := pids(servers)
		if proxy, servers = s.processes(); slices.Equal(counted, pids(servers)) {
			break
		}
	}
	return u
}

// busyTime is for how long the processors of the machine have worked, to a hundredth of a second.
func busyTime() time.Duration {
	fs, _ := procfs.NewDefaultFS() // pgtest needs /proc, too
	stat, _ := fs.Stat()
	all := stat.CPUTotal
	return time.Duration((all.User + all.Nice + all.System + all.IRQ + all.SoftIRQ) * float64(time.Second))
}

func pids(processes []procfs.ProcStat) (sorted []int) {
	for _, p := range processes {
		sorted = append(sorted, p.PID)
	}
	slices.Sort(sorted)
	return sorted
}

// spent enters what was used between two readings, for so many units.
func (m *measurement) spent(before, after usage, units float64) {
	m.CPU = float64((after.proxy - before.proxy).Nanoseconds()) / 1000 / units
	m.ServerCPU = float64((after.servers - before.servers).Nanoseconds()) / 1000 / units
	m.MachineCPU = float64((after.machine - before.machine).Nanoseconds()) / 1000 / units
}

// processes returns the group that the proxy leads, and the servers' processes: our children and theirs.
func (s *system) processes() (proxy, servers []procfs.ProcStat) {
	all := map[int]procfs.ProcStat{}
	found, _ := procfs.AllProcs() // pgtest needs /proc, too
	for _, p := range found {
		if stat, err := p.Stat(); err == nil { // else it has ended
			all[p.PID] = stat
		}
	}
	for _, stat := range all {
		if s.cmd != nil && stat.PGRP == s.cmd.Process.Pid {
			proxy = append(proxy, stat)
		} else if stat.Comm == "postgres" && (stat.PPID == os.Getpid() || all[stat.PPID].PPID == os.Getpid()) {
			servers = append(servers, stat)
		}
	}
	return proxy, servers
}

// cpuTime sums the processor time of processes, of threads that have ended too, and of the children that they have
// waited for. That of a process is read from its clock, in nanoseconds where /proc/PID/stat counts hundredths of a
// second. The number of the clock is as clock_getcpuclockid(3) makes it: the complement of the process, and
// CPUCLOCK_SCHED of the kernel's posix-timers.h.
func cpuTime(processes []procfs.ProcStat) (sum time.Duration) {
	const sched, tick = 2, 10 * time.Millisecond
	for _, p := range processes {
		var own unix.Timespec
		_ = unix.ClockGettime(int32(^p.PID)<<3|sched, &own) // nothing where it has ended
		sum += time.Duration(own.Nano()) + time.Duration(p.CUTime+p.CSTime)*tick
	}
	return sum
}

// memory sums the proportional set sizes of all processes of a proxy, in bytes: a page that n processes share counts
// a n-th for each.
func (s *system) memory() (sum float64, err error) {
	proxy, _ := s.processes()
	for _, stat := range proxy {
		p, err := procfs.NewProc(stat.PID)
		if err != nil {
			continue // it has ended
		}
		rollup, err := p.ProcSMapsRollup()
		if err != nil {
			return 0, fmt.Errorf("read memory: %w", err)
		}
		sum += float64(rollup.Pss)
	}
	return sum, nil
}
