package pgproc

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// MeterInterval is the time between two readings of a Meter.
const MeterInterval = 500 * time.Millisecond

// retryGap separates replay from retries. A startup process that lacks WAL reads its last page again every
// wal_retrieve_retry_interval, which is 5 s by default.
const retryGap = 4 * time.Second

// Reading is the progress of the two processes that do the work of checkpoints, shutdowns, starts and replay. The
// archiver and the WAL senders are left out, because waiting for them is no progress.
type Reading struct {
	Checkpointer, Startup time.Time // when each process last advanced
	Bytes                 uint64    // read and written by both processes; it only grows
	StartupPID            int       // 0 if there is no startup process
	Segment               string    // WAL segment that the startup process is replaying, if its title shows that
}

// Idle returns the time since either process last advanced.
func (r Reading) Idle() time.Duration { return min(time.Since(r.Checkpointer), time.Since(r.Startup)) }

// Meter follows a server's work in /proc, because a server that starts or stops answers no query. It is safe for
// concurrent use.
type Meter struct {
	mu      sync.Mutex
	at      time.Time
	last    map[int]counters
	reading Reading
}

// workerTitle matches the command lines of the checkpointer, the startup process and a server in single-user mode. The
// title of a session begins with a role and a database, which can have any name.
var workerTitle = regexp.MustCompile(`^postgres: (?:.*: )?(checkpointer|startup)(?: +(?:recovering (\w{24})|waiting for [\w.]+|performing [a-z -]+))?(?: +waiting)?$|\x00--single\x00`)

// Read observes the server in dir, and returns its progress.
func (m *Meter) Read(dir string) Reading {
	m.mu.Lock()
	recent, last := time.Since(m.at) < MeterInterval/2, m.reading
	m.mu.Unlock()
	if recent {
		return last
	}
	pids, _ := In(dir) // Processes that cannot be listed show no progress.
	now, seen := time.Now(), make(map[int]counters)
	for _, pid := range pids {
		if title := workerTitle.FindStringSubmatch(strings.TrimRight(strings.Join(Args(pid), "\x00"), "\x00 ")); title != nil {
			seen[pid] = readCounters(pid, title)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &m.reading
	if now.Sub(m.at) < MeterInterval/2 { // another goroutine has just taken a reading
		return *r
	}
	r.StartupPID, r.Segment = 0, ""
	for pid, c := range seen {
		advanced := &r.Checkpointer
		if !c.checkpointer {
			advanced, r.StartupPID, r.Segment = &r.Startup, pid, c.segment
		}
		before := m.last[pid]
		if c.activeAt = before.activeAt; c.advancedSince(before, now.Sub(m.at)) {
			if c.checkpointer || now.Sub(c.activeAt) < retryGap || c.bytes > before.bytes+1<<20 {
				*advanced = now
			}
			c.activeAt = now
		}
		seen[pid] = c
		r.Bytes += c.bytes - min(c.bytes, before.bytes)
	}
	m.at, m.last = now, seen
	return *r
}

// counters describes the activity of one process.
type counters struct {
	checkpointer bool
	segment      string
	// withoutWAL is true for a startup process that has no segment open. It closes the segment before it waits for a retry.
	withoutWAL bool
	// syncing is true if the process waits for the disk, or writes a shutdown checkpoint. It then wakes up only to continue.
	syncing        bool
	bytes, wakeups uint64
	cpu            time.Duration
	activeAt       time.Time // the last reading at which advancedSince was true
}

// advancedSince reports whether the process has done more than poll, as the checkpointer does while it waits for the WAL senders.
func (c counters) advancedSince(before counters, passed time.Duration) bool {
	const page = 8192
	// A retry reads a few pages and sleeps again, however short wal_retrieve_retry_interval is.
	retries := c.withoutWAL && c.bytes-before.bytes < 8*page*(c.wakeups-before.wakeups)
	transfers := c.bytes >= before.bytes+page && !retries
	return transfers || c.syncing && c.wakeups > before.wakeups || c.cpu-before.cpu >= passed/5
}

var segmentPath = regexp.MustCompile(`/[0-9A-F]{24}$`)

// readCounters reads the counters of a process, given the submatches of workerTitle.
func readCounters(pid int, title []string) counters {
	stat, status, own := Stat(pid), read(pid, procfs.Proc.NewStatus), read(pid, mainThreadIO)
	isSegment := func(f OpenFile) bool { return segmentPath.MatchString(f.Path) }
	return counters{
		checkpointer: title[1] == "checkpointer", segment: title[2], syncing: stat.State == "D" || strings.Contains(title[0], " performing "),
		bytes: own.RChar + own.WChar, wakeups: status.VoluntaryCtxtSwitches, cpu: CPUTime(stat),
		withoutWAL: title[1] == "startup" && !slices.ContainsFunc(OpenFiles(pid), isSegment),
	}
}

// mainThreadIO returns the counters of a process's main thread, which exclude children such as restore_command.
func mainThreadIO(p procfs.Proc) (procfs.ProcIO, error) {
	thread, err := p.Thread(p.PID)
	if err != nil {
		return procfs.ProcIO{}, err
	}
	return thread.IO()
}
