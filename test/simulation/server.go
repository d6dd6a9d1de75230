package simulation

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// systemID is the database system identifier of all simulated servers, until a major upgrade.
const systemID = 7

// record is a WAL record. Its id is unique across all servers.
type record struct {
	id       uint64
	timeline uint32
	at       time.Duration // when it was written
	kind     recordKind
}

// recordKind says whether a WAL record is a commit.
type recordKind uint8

const (
	applicationCommit recordKind = iota
	maintenanceCommit
	noCommit
)

// server models one PostgreSQL server: its data directory and, while it runs, its processes.
type server struct {
	sim  *sim
	host int
	name string

	// The following fields model the data directory.
	system     uint64
	log        []record
	timeline   uint32
	history    []cluster.Fork
	newest     uint32 // the newest timeline for which the server has a history file
	signal     bool   // the file standby.signal exists
	source     string // the server named in primary_conninfo, or ""
	clean      bool   // pg_control shows a clean shutdown
	wasPrimary bool   // pg_control shows that the server last ran as a primary
	backup     bool   // the directory is a base backup that has never been started
	torn       bool   // a rewind is in progress or was interrupted, so the files are inconsistent
	restored   bool   // the directory has returned to an earlier state
	corrupt    bool   // the WAL mixes two histories, after streaming from a diverged server

	copied *controlFile // the source's control file, if an unfinished rewind has copied it

	logical logicalServer
	upgrade upgradedServer

	// The remaining fields model the running server.
	powered  bool // the host has power
	up       bool
	starting bool
	stopping bool
	stopped  []func() // callbacks to run when the shutdown completes
	frozen   bool
	frozenAt time.Duration
	delay    time.Duration // delay of responses to probes while the server is overloaded
	standby  bool
	outdated bool          // the program has been replaced since the start
	run      int           // number of times that the server has started
	since    time.Duration // when the server last started or was thawed
	pending  []func()
	receiver *receiver
	senders  []*sender
	waits    []*wait
	// cannotFetch is true if the server cannot stream from a standby.
	cannotFetch bool

	unflushed int           // number of WAL records of an open transaction that follow log
	passedAt  time.Duration // until when the standby has used its share of a narrow link

	launchTakes time.Duration // how long the agent needs before the postmaster runs
	givenUp     bool          // an operator has requested a rebuild

	byHand  bool              // an operator promoted the server without using pgproxy
	list    string            // value of synchronous_standby_names
	names   cluster.SyncNames // the parsed list, without this server's own name
	waiting bool              // the checkpointer's flag that makes commits wait for standbys
}

// wait is a commit that has not been acknowledged yet.
type wait struct {
	end       int // number of WAL records up to and including the commit
	reply     func()
	cancelled func() // called instead of reply if the wait is canceled
}

func newServer(s *sim, host int) *server {
	v := &server{
		sim: s, host: host, name: fmt.Sprintf("h%d", host+1), powered: true, up: true,
		system: systemID, timeline: 1, newest: 1, log: []record{{id: s.record(), timeline: 1}}, standby: host > 0, signal: host > 0,
		logical: logicalServer{confirmed: make(map[string]int)},
	}
	if s.disks != nil {
		v.up, v.standby, v.signal, v.wasPrimary = host == 0, false, false, true
	} else if host > 0 {
		v.source = "h1"
		v.log = slices.Clone(s.servers[0].log)
	}
	v.waitFor(s.shape.sync)
	v.waiting = s.shape.sync != ""
	v.streamLater()
	return v
}

// waitFor sets synchronous_standby_names.
func (v *server) waitFor(list string) {
	v.list = list
	names, err := cluster.ParseSyncNames(list)
	if err != nil {
		panic(err)
	}
	for i, name := range names.Names {
		names.Names[i] = backendNamed(name)
	}
	names.Names = slices.DeleteFunc(slices.Compact(names.Names), func(n string) bool { return n == v.name })
	v.names = names
}

// record returns a new unique ID for a WAL record.
func (s *sim) record() uint64 {
	s.writes++
	return s.writes
}

func (s *sim) server(name string) *server {
	for _, v := range s.servers {
		if v != nil && v.name == name {
			return v
		}
	}
	return nil
}

func (s *sim) specs() []cluster.Spec {
	var all []cluster.Spec
	for _, v := range s.servers {
		if v != nil {
			all = append(all, cluster.Spec{Name: v.name, Address: v.name, Weight: 1, Agent: v.name})
			if s.shape.excludes && len(all) == len(s.servers) {
				all[len(all)-1].Preference.Rank = -cluster.DefaultPriority
			}
			if s.disks != nil {
				all[len(all)-1].Storage = diskConfig.Kind
			}
		}
	}
	return all
}

// lsn returns the WAL position after n records.
func lsn(n int) cluster.LSN { return cluster.LSN(0x100 + 0x10*n) }

// records returns the number of WAL records before position l. It is the inverse of lsn.
func records(l cluster.LSN) int { return int(l-0x100) / 0x10 }

func (v *server) end() cluster.LSN { return lsn(len(v.log)) }

// guard binds f to the current run of the server. The returned function does nothing after the server has
// stopped or restarted, and defers f while the server is frozen.
func (v *server) guard(f func()) func() {
	run := v.run
	return func() {
		switch {
		case !v.up || v.run != run || !v.powered:
		case v.frozen:
			v.pending = append(v.pending, v.guard(f))
		default:
			f()
		}
	}
}

func (v *server) in(d time.Duration, f func()) { v.sim.after(d, v.guard(f)) }

// afterFlush calls f like guard, but a slow disk delays it.
func (v *server) afterFlush(f func()) {
	if d := v.sim.harmless.flushOn(v.host); d > 0 {
		v.in(d, f)
		return
	}
	v.guard(f)()
}

func (v *server) writable() bool { return v.up && !v.starting && !v.standby && !v.frozen }

// unmounted reports whether the data directory is on a DRBD disk that this host has not mounted.
func (v *server) unmounted() bool {
	return v.sim.disks != nil && !v.sim.disks.pair.Host(v.host).Mounted()
}

// handleProbe responds to a probe, after a delay if the server is overloaded. There is no response if the
// server is frozen or its host has no power.
func (v *server) handleProbe(answer func(cluster.ProbeResult, []cluster.SyncStandby)) {
	if v.up && v.delay > 0 {
		v.in(v.delay, func() { v.answer(answer) })
		return
	}
	v.answer(answer)
}

func (v *server) answer(answer func(cluster.ProbeResult, []cluster.SyncStandby)) {
	switch {
	case !v.powered || v.frozen:
	case !v.up:
		answer(cluster.ProbeResult{Refused: true, Error: errRefused.Error()}, nil)
	case v.starting || v.stopping:
		answer(cluster.ProbeResult{Alive: true, Error: "the database system is starting up"}, nil)
	default:
		o := cluster.ProbeResult{
			Alive: true, Ready: true, Role: cluster.RolePrimary, SystemID: v.system, Timeline: v.timeline, LSN: v.end(),
		}
		if v.standby {
			if o.Role, o.Streaming = cluster.RoleStandby, v.receiver != nil; o.Streaming {
				o.Evidence = cluster.Evidence{Heard: v.sim.now - v.receiver.heard + 1}
			}
		} else {
			o.SyncNames, o.Run.Ended = v.list, v.log[len(v.log)-1].id
			o.LSN = lsn(len(v.log) + v.unflushed)
		}
		answer(o, v.syncStandbys())
	}
}

// write appends a WAL record and calls reply when the record is committed.
func (v *server) write(id uint64, reply, cancelled func()) {
	v.guard(func() {
		if !v.writable() || v.stopping {
			return
		}
		if d := v.sim.disks; d != nil {
			if d.pair.Host(v.host).Write() {
				v.in(time.Millisecond, reply)
			}
			return
		}
		v.append(id)
		if v.sim.shape.rule != nil && !v.waiting {
			v.in(v.sim.between(50*time.Microsecond, time.Millisecond), reply)
			return
		}
		v.waits = append(v.waits, &wait{len(v.log), reply, cancelled})
		v.in(v.sim.between(50*time.Microsecond, time.Millisecond), v.release)
	})()
}

func (v *server) append(id uint64) { v.appendKind(id, applicationCommit) }

func (v *server) appendKind(id uint64, kind recordKind) {
	v.log = append(v.log, record{id, v.timeline, v.sim.now, kind})
	v.unflushed = 0
	v.push()
}

// start starts the server. It calls ready with true when the server accepts connections, or with false if the
// server cannot be started.
func (v *server) start(ready func(ok bool)) {
	if v.up || !v.powered || v.unmounted() || v.upgrade.missing || v.upgrade.linking {
		ready(false)
		return
	}
	if v.upgrade.spoiled {
		v.sim.fail("S14: %s is started on files that the new version has written to", v.name)
	}
	if v.torn {
		v.sim.fail("S9: %s is started, and its rewind has not come to its end", v.name)
	}
	v.up, v.starting, v.stopping, v.frozen, v.outdated = true, true, false, false, false
	v.run++
	v.since = v.sim.now
	v.standby = v.signal
	if v.standby {
		v.wasPrimary = false
	}
	v.backup = false
	v.clean = false
	v.pending, v.waits, v.senders, v.receiver = nil, nil, nil, nil
	v.waitFor(v.list) // a crash may have preceded the reload
	v.waiting = v.list != ""
	v.sim.trace("server %s: starts, standby %t, timeline %d, %d records", v.name, v.standby, v.timeline, len(v.log))
	v.in(v.sim.between(100*time.Millisecond, 600*time.Millisecond), func() {
		v.starting = false
		v.stream()
		v.streamLater()
		ready(true)
	})
}

// crash kills all processes of the server.
func (v *server) crash() {
	if !v.up {
		return
	}
	v.sim.trace("server %s: crashed", v.name)
	v.ended(false)
}

func (v *server) ended(clean bool) {
	v.clean, v.wasPrimary = clean, !v.standby
	v.up, v.starting, v.stopping, v.frozen = false, false, false, false
	v.pending, v.waits, v.stopped, v.unflushed = nil, nil, nil, 0
	v.dropStreams()
	for _, m := range v.sim.members { // each member notices its broken connection and probes the server
		v.sim.carry(v.host, m.host, m.guard(func() { m.probe(v, nil) }))
	}
}

// shutDown stops the server cleanly and then calls done. A primary first writes a final WAL record and waits
// until all connected standbys have received it.
func (v *server) shutDown(done func()) {
	if !v.up || v.frozen {
		return
	}
	v.stopped = append(v.stopped, done)
	v.in(v.sim.between(20*time.Millisecond, 200*time.Millisecond), func() {
		if v.stopping {
			return
		}
		v.stopping = true
		v.waits = nil // waiting commits end without an acknowledgment
		if !v.standby && !v.starting {
			v.appendKind(v.sim.record(), noCommit)
		}
		var wait func()
		wait = func() {
			if slices.ContainsFunc(v.senders, func(s *sender) bool { return s.flushed < len(v.log) }) {
				v.in(10*time.Millisecond, wait)
				return
			}
			v.sim.trace("server %s: shut down, %d records", v.name, len(v.log))
			stopped := v.stopped
			v.ended(true)
			for _, f := range stopped {
				f()
			}
		}
		wait()
	})
}

// promote turns a standby into a primary. The new timeline is one higher than the newest timeline that the
// server knows.
func (v *server) promote(by string, asked func()) {
	if !v.up || !v.standby || v.starting || v.stopping {
		return
	}
	v.guard(func() {
		v.in(v.sim.between(10*time.Millisecond, 300*time.Millisecond), func() {
			if !v.standby || v.stopping {
				return
			}
			v.dropStreams()
			next := max(v.timeline, v.newest) + 1
			v.history = append(slices.Clone(v.history), cluster.Fork{Timeline: v.timeline, End: v.end()})
			v.timeline, v.newest = next, next
			v.standby, v.signal = false, false
			clear(v.logical.confirmed)
			v.append(v.sim.record())
			v.sim.trace("server %s: promoted by %s to timeline %d at %d records", v.name, by, next, len(v.log))
			v.sim.assertPromoted(v)
			if asked != nil {
				asked()
			}
		})
	})()
}

// freeze suspends the server's processes, like SIGSTOP.
func (v *server) freeze() {
	if v.up && !v.frozen {
		v.sim.trace("server %s: frozen", v.name)
		v.frozen, v.frozenAt = true, v.sim.now
	}
}

// overload delays the server's responses to probes for the duration d. Writes are not affected.
func (v *server) overload(delay, d time.Duration) {
	v.sim.trace("server %s: answers after %v for %v", v.name, delay, d)
	v.delay = delay
	v.sim.after(d, func() { v.delay = 0 })
}

func (v *server) thaw() {
	if !v.frozen {
		return
	}
	v.sim.trace("server %s: goes on", v.name)
	v.frozen, v.since = false, v.sim.now
	for i, f := range v.pending {
		v.sim.after(time.Duration(i)*10*time.Microsecond, f)
	}
	v.pending = nil
}

// copyFrom replaces the server's data with a copy of the data of from.
func (v *server) copyFrom(from *server) {
	if v.upgrade.linking {
		v.sim.fail("S14: the old data directory of %s is replaced instead of being set aside", v.name)
	}
	v.sim.assertExpendable(v, from)
	v.system, v.upgrade, v.log = from.system, upgradedServer{kept: v.upgrade.kept}, slices.Clone(from.log)
	v.timeline, v.newest = from.timeline, from.newest
	v.history = slices.Clone(from.history)
	v.corrupt, v.torn, v.copied = from.corrupt, false, nil
}

// forked returns the number of WAL records that two servers have in common according to their timeline
// histories, like findCommonAncestorTimeline in pg_rewind.
func forked(a, b *server) int {
	at := func(v *server, i int) (uint32, int) {
		if i < len(v.history) {
			return v.history[i].Timeline, records(v.history[i].End)
		}
		return v.timeline, len(v.log)
	}
	common := 0
	for i := 0; i <= min(len(a.history), len(b.history)); i++ {
		at1, end1 := at(a, i)
		at2, end2 := at(b, i)
		if at1 != at2 {
			break
		}
		common = min(end1, end2)
		if end1 != end2 {
			break // the next timelines begin at different positions, so they differ
		}
	}
	return common
}
