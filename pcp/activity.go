package pcp

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// This file adds to the list of sessions what only the servers know: the statements, their waits and who blocks them.

// maxRootBlockers limits Session.RootBlockers, because a migration can wait for hundreds of readers.
const maxRootBlockers = 5

// Activity is the pg_stat_activity information for one server process.
type Activity struct {
	WaitType, Wait string // pg_stat_activity.wait_event_type and wait_event
	Statement      string
	State          string // empty if the monitor role may not see it
	// Age is the time since the process began its transaction or, outside of one, its last statement. It is 0 if unknown.
	Age                       time.Duration
	User, Application, Client string
	Lock                      *LockWait // nil unless the process is known to be blocked by others
}

// LockWait describes the wait of a server process for a lock.
type LockWait struct {
	Blockers []uint32 // result of pg_blocking_pids, in which 0 stands for a prepared transaction
}

// Blocker is a server process or a prepared transaction that keeps a session from getting a lock.
type Blocker struct {
	// Session is the result of Session.Name. It is empty if the process serves no listed session, as with a direct connection.
	Session     string `json:"session,omitempty"`
	Backend     string `json:"backend"`
	PID         uint32 `json:"pid"`            // 0 for a prepared transaction
	User        string `json:"user,omitempty"` // empty for a process of PostgreSQL itself, such as autovacuum
	Application string `json:"application_name,omitempty"`
	Client      string `json:"client,omitempty"`
	State       string `json:"state,omitempty"`
	// Seconds is the age of its transaction or, outside of one, the time since its last statement began.
	Seconds   float64 `json:"seconds,omitempty"`
	Statement string  `json:"statement,omitempty"` // start of its running or last statement
}

// Name returns the blocker's session ID, such as "h3/47", or else "pid 4711" or "prepared".
func (b Blocker) Name() string {
	switch {
	case b.Session != "":
		return b.Session
	case b.PID == 0:
		return "prepared"
	}
	return "pid " + strconv.FormatUint(uint64(b.PID), 10)
}

// waitsFor returns the value for Session.WaitsFor: "client", "lock", another wait event, or "" if the process
// is not blocked.
func (a Activity) waitsFor() string {
	switch {
	case a.Wait == "ClientWrite":
		return "client"
	case a.WaitType == "Lock":
		return "lock"
	case a.Wait == "ClientRead": // the process is idle between two statements
		return ""
	}
	return a.Wait
}

// processes yields the backend and the process ID of each server connection of the session.
func (c *Session) processes() iter.Seq2[string, uint32] {
	return func(yield func(string, uint32) bool) {
		for i, backend := range strings.Fields(c.Backend) {
			if i >= len(c.ServerPIDs) || !yield(backend, c.ServerPIDs[i]) {
				return
			}
		}
	}
}

// mayRunOn reports whether the backend may have the session's statement. A member of 1.5.0 does not set RunsOn.
func (c *Session) mayRunOn(backend string) bool {
	return c.State != "idle" && c.State != "held" && c.WaitsFor == "" && cmp.Or(c.RunsOn, backend) == backend
}

// serverView is what one server has said about its processes.
type serverView struct {
	name     string
	asked    []uint32
	sessions map[uint32]*Session // by process ID
	activity map[uint32]Activity
	delay    time.Duration // from the start of the listing of the sessions to the server's response
}

// addActivity completes the busy sessions from pg_stat_activity. listed is the time before the members were asked for
// them. If a server does not respond, its sessions keep what their members know.
func (d *Deps) addActivity(ctx context.Context, all []Session, listed time.Time) {
	servers := make(map[string]*serverView)
	for i := range all {
		for backend, pid := range all[i].processes() {
			s := servers[backend]
			if s == nil {
				s = &serverView{name: backend, sessions: make(map[uint32]*Session)}
				servers[backend] = s
			}
			if s.sessions[pid] = &all[i]; all[i].mayRunOn(backend) {
				s.asked = append(s.asked, pid)
			}
		}
	}
	var queries sync.WaitGroup
	for _, s := range servers {
		if len(s.asked) == 0 {
			continue
		}
		queries.Go(func() {
			var err error
			if s.activity, err = d.Activity(ctx, s.name, s.asked); err != nil {
				d.Logger.Debug("cannot query pg_stat_activity for the session list", "part", "pcp", "error", err)
			}
			s.delay = time.Since(listed)
		})
	}
	queries.Wait()
	for i := range all {
		for backend, pid := range all[i].processes() {
			if all[i].mayRunOn(backend) {
				servers[backend].complete(&all[i], pid)
			}
		}
	}
}

// movedOn reports whether the process may have begun its transaction after the sessions were listed. In transaction mode,
// it may then serve another session than the list says.
func (s *serverView) movedOn(pid uint32) bool {
	age := s.activity[pid].Age
	return age > 0 && age < s.delay
}

// complete adds the activity of a process to its session, if the process is at work for it.
func (s *serverView) complete(c *Session, pid uint32) {
	a, known := s.activity[pid]
	if !known || a.State == "idle" || s.movedOn(pid) {
		return
	}
	if a.State != "" || a.WaitType != "" {
		c.RunsOn = s.name
	}
	c.WaitsFor, c.Statement = a.waitsFor(), cmp.Or(oneLine(a.Statement), c.Statement)
	for _, blocker := range s.sorted(s.blockersOf(pid)) {
		c.BlockedBy = append(c.BlockedBy, s.identify(blocker).Name())
	}
	roots := s.sorted(s.rootsOf(pid))
	for _, root := range roots[:min(len(roots), maxRootBlockers)] {
		c.RootBlockers = append(c.RootBlockers, s.describe(root))
	}
}

// blockersOf returns the processes for which pid waits. It omits those whose session is uncertain, so that an operator is
// not told to end the wrong one. An advisory lock can outlast transactions, and then binds its process to the session.
func (s *serverView) blockersOf(pid uint32) []uint32 {
	a := s.activity[pid]
	if a.Lock == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(a.Lock.Blockers), func(b uint32) bool { return a.Wait != "advisory" && s.movedOn(b) })
}

// rootsOf returns the processes for which pid waits, directly or through others, and which wait for no lock themselves.
func (s *serverView) rootsOf(pid uint32) (roots []uint32) {
	seen := map[uint32]bool{pid: true} // a deadlock is a cycle until the server detects it
	for queue := []uint32{pid}; len(queue) > 0; queue = queue[1:] {
		for _, b := range s.blockersOf(queue[0]) {
			switch {
			case seen[b]:
			case s.waitsForLock(b):
				queue = append(queue, b)
			default:
				roots = append(roots, b)
			}
			seen[b] = true
		}
	}
	return roots
}

func (s *serverView) waitsForLock(pid uint32) bool { return s.activity[pid].WaitType == "Lock" }

// sorted puts the processes that wait for no lock first, and the oldest first within each group.
func (s *serverView) sorted(pids []uint32) []uint32 {
	group := func(pid uint32) int {
		if s.waitsForLock(pid) {
			return 1
		}
		return 0
	}
	slices.SortFunc(pids, func(a, b uint32) int {
		return cmp.Or(group(a)-group(b), cmp.Compare(s.activity[b].Age, s.activity[a].Age), cmp.Compare(a, b))
	})
	return pids
}

// identify returns the fields of a Blocker that determine its name.
func (s *serverView) identify(pid uint32) Blocker {
	b := Blocker{Backend: s.name, PID: pid}
	if c := s.sessions[pid]; c != nil {
		b.Session = c.Name()
	}
	return b
}

func (s *serverView) describe(pid uint32) Blocker {
	a, b := s.activity[pid], s.identify(pid)
	b.User, b.Application, b.Client, b.State = a.User, a.Application, a.Client, a.State
	b.Seconds, b.Statement = a.Age.Seconds(), oneLine(a.Statement)
	if c := s.sessions[pid]; c != nil { // the server sees only pgproxy's address
		b.User, b.Application, b.Client, b.State = c.User, c.Application, c.Client, c.State
		b.Seconds = cmp.Or(c.TransactionSeconds, b.Seconds)
	}
	return b
}
