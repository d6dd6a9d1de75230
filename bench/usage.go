package main

import (
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// usage is a snapshot of the cumulative CPU time of the proxy, the servers and the whole machine.
type usage struct {
	at             time.Time
	proxy, servers time.Duration
	machine        time.Duration
}

// usage reads the CPU clocks.
//
// When a parent reaps a process, the process's CPU time moves to the parent. If that happens after the parent was
// read and before the process is, the reading lacks all the time that the process has ever used. This is common
// with direct connections: their server processes slow the reading down until pgbench ends, and then exit
// together. The reading is therefore repeated until no CPU time has moved during it. If processes exit all the time,
// each has used little CPU time, and the last attempt is good enough.
func (s *system) usage() (u usage) {
	const attempts = 20
	for range attempts {
		proxy, servers := s.processes()
		u = usage{at: time.Now(), proxy: cpuTime(proxy), servers: cpuTime(servers), machine: busyTime()}
		if !haveReaped(proxy) && !haveReaped(servers) {
			break
		}
	}
	return u
}

// haveReaped reports whether a postmaster or the first process of a proxy has gained CPU time from its children
// since the processes were listed.
func haveReaped(processes []procfs.ProcStat) bool {
	self := os.Getpid()
	return slices.ContainsFunc(processes, func(then procfs.ProcStat) bool {
		if then.PPID != self {
			return false
		}
		p, err := procfs.NewProc(then.PID)
		if err != nil {
			return false
		}
		now, err := p.Stat()
		return err == nil && now.CUTime+now.CSTime != then.CUTime+then.CSTime
	})
}

// busyTime returns the total time that the machine's CPUs have been busy, with a resolution of 10 ms.
func busyTime() time.Duration {
	fs, _ := procfs.NewDefaultFS() // /proc is available, because pgtest depends on it too.
	stat, _ := fs.Stat()
	all := stat.CPUTotal
	return time.Duration((all.User + all.Nice + all.System + all.IRQ + all.SoftIRQ) * float64(time.Second))
}

// spent stores in m the CPU time per unit that was used between two readings.
func (m *measurement) spent(before, after usage, units float64) {
	m.CPU = float64((after.proxy - before.proxy).Nanoseconds()) / 1000 / units
	m.ServerCPU = float64((after.servers - before.servers).Nanoseconds()) / 1000 / units
	m.MachineCPU = float64((after.machine - before.machine).Nanoseconds()) / 1000 / units
}

// processes returns the proxy's process group and the PostgreSQL processes, which are children and
// grandchildren of this process.
func (s *system) processes() (proxy, servers []procfs.ProcStat) {
	all := map[int]procfs.ProcStat{}
	found, _ := procfs.AllProcs() // /proc is available, because pgtest depends on it too.
	for _, p := range found {
		if stat, err := p.Stat(); err == nil { // Stat fails if the process has exited.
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

// cpuTime returns the total CPU time of the processes, including exited threads and reaped children. It reads
// each process's CPU clock, which counts nanoseconds, whereas /proc/PID/stat counts hundredths of a second.
// The clock ID is built as in clock_getcpuclockid(3), from the complement of the PID and CPUCLOCK_SCHED of
// the kernel's posix-timers.h.
func cpuTime(processes []procfs.ProcStat) (sum time.Duration) {
	const sched, tick = 2, 10 * time.Millisecond
	for _, p := range processes {
		var own unix.Timespec
		_ = unix.ClockGettime(int32(^p.PID)<<3|sched, &own) // own stays zero if the process has exited.
		sum += time.Duration(own.Nano()) + time.Duration(p.CUTime+p.CSTime)*tick
	}
	return sum
}

// memory returns the total proportional set size of the proxy's processes, in bytes. A page shared by n
// processes counts 1/n for each.
func (s *system) memory() (sum float64, err error) {
	proxy, _ := s.processes()
	for _, stat := range proxy {
		p, err := procfs.NewProc(stat.PID)
		if err != nil {
			continue // The process has exited.
		}
		rollup, err := p.ProcSMapsRollup()
		if err != nil {
			return 0, fmt.Errorf("read memory: %w", err)
		}
		sum += float64(rollup.Pss)
	}
	return sum, nil
}
