package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	receiverRetry   = 300 * time.Millisecond
	receiverTimeout = 2 * time.Second
)

// sender is the primary's end of a replication stream, and receiver is the standby's end. Either end can
// disappear without the other noticing.
type sender struct {
	to      *server
	toRun   int
	flushed int // number of WAL records that the standby has confirmed
	heard   time.Duration
}

type receiver struct {
	from  *server
	heard time.Duration
}

// streamLater makes the server call stream periodically until it stops.
func (v *server) streamLater() {
	v.in(v.sim.between(receiverRetry/2, receiverRetry), func() {
		if !v.stopping {
			v.stream()
			v.streamLater()
		}
	})
}

// stream starts a standby's WAL receiver according to primary_conninfo. It stops a receiver that has timed
// out or is connected to another server.
func (v *server) stream() {
	s := v.sim
	if !v.standby {
		return
	}
	if r := v.receiver; r != nil {
		if r.from.name != v.source || s.now-r.heard > receiverTimeout {
			v.dropReceiver()
		}
		return
	}
	from := s.server(v.source)
	if from == nil || from == v || v.cannotFetch && from.standby {
		return
	}
	timeline, end := v.timeline, len(v.log)
	s.carry(v.host, from.host, from.guard(func() {
		if from.starting || from.stopping || from.system != v.system || !from.serves(timeline, end) {
			return
		}
		from.senders = slices.DeleteFunc(from.senders, func(x *sender) bool { return x.to == v })
		to := &sender{to: v, toRun: v.run, flushed: end, heard: s.now}
		from.senders = append(from.senders, to)
		s.carry(from.host, v.host, v.guard(func() {
			if v.standby && v.source == from.name && v.receiver == nil && len(v.log) == end && v.timeline == timeline {
				v.receiver = &receiver{from: from, heard: s.now}
			}
		}))
		from.beat(to)
		from.release()
	}))
}

// serves reports whether PostgreSQL would stream to a standby at the given timeline and position. Like
// PostgreSQL, it compares only the numbers and not the contents of the WAL.
func (v *server) serves(timeline uint32, end int) bool {
	if timeline == v.timeline {
		return end <= len(v.log)
	}
	for _, f := range v.history {
		if f.Timeline == timeline {
			return lsn(end) <= f.End
		}
	}
	return false
}

// beat periodically sends WAL to a standby, and drops the sender if the standby stops responding.
func (v *server) beat(to *sender) {
	if !slices.Contains(v.senders, to) {
		return
	}
	if v.sim.now-to.heard > receiverTimeout {
		v.senders = slices.DeleteFunc(v.senders, func(x *sender) bool { return x == to })
		v.release()
		return
	}
	v.sendTo(to)
	v.in(250*time.Millisecond, func() { v.beat(to) })
}

// push sends the current WAL to all connected standbys.
func (v *server) push() {
	for _, to := range v.senders {
		v.sendTo(to)
	}
}

func (v *server) sendTo(to *sender) {
	s, w, run := v.sim, to.to, v.run
	log, timeline, history := v.log, v.timeline, v.history
	s.carry(v.host, w.host, func() {
		if w.run != to.toRun {
			return
		}
		w.afterFlush(func() {
			if r := w.receiver; r == nil || r.from != v || !w.standby || w.stopping {
				return
			}
			w.receive(v, w.passable(v, log), timeline, history)
			flushed := len(w.log)
			s.carry(w.host, v.host, func() {
				if v.run == run {
					v.guard(func() {
						to.heard = s.now
						to.flushed = max(to.flushed, flushed)
						v.release()
					})()
				}
			})
		})
	})
}

// receive appends the WAL records that lie beyond the end of the standby's WAL.
func (v *server) receive(from *server, log []record, timeline uint32, history []cluster.Fork) {
	v.receiver.heard = v.sim.now
	n := len(v.log)
	if len(log) <= n || v.sim.stalled && !from.stopping || v.sim.blockage.stallsWAL(from.host, v.host) {
		return
	}
	if n > 0 && v.log[n-1] != log[n-1] {
		v.corrupt = true
	}
	v.log = append(v.log, log[n:]...)
	v.timeline = log[len(log)-1].timeline
	v.newest = max(v.newest, timeline)
	v.history = v.history[:0:0]
	for _, f := range history {
		if f.Timeline < v.timeline {
			v.history = append(v.history, f)
		}
	}
	v.sim.assertFollows(v, from)
}

// dropStreams closes all replication connections of the server. The other ends notice it shortly afterwards
// if the network works.
func (v *server) dropStreams() {
	for _, to := range v.senders {
		w := to.to
		v.sim.carry(v.host, w.host, w.guard(func() {
			if w.receiver != nil && w.receiver.from == v {
				w.receiver = nil
			}
		}))
	}
	v.senders = nil
	v.dropReceiver()
}

// dropReceiver stops the server's WAL receiver.
func (v *server) dropReceiver() {
	if v.receiver == nil {
		return
	}
	from := v.receiver.from
	v.receiver = nil
	v.sim.carry(v.host, from.host, from.guard(func() {
		from.senders = slices.DeleteFunc(from.senders, func(x *sender) bool { return x.to == v && x.toRun == v.run })
		from.release()
	}))
}

// release acknowledges the commits that enough standbys have confirmed (see SyncRepGetSyncRecPtr in
// PostgreSQL).
func (v *server) release() {
	for len(v.waits) > 0 && v.synced(v.waits[0].end) {
		v.waits[0].reply()
		v.waits = v.waits[1:]
	}
}

func (v *server) synced(end int) bool {
	n := 0
	for i, to := range v.listed() {
		if v.names.Method == cluster.SyncFirst && i >= v.names.Num {
			break
		}
		if to.flushed >= end {
			n++
		}
	}
	return n >= v.names.Num
}

// listed returns the senders of the standbys in synchronous_standby_names, in the order of that list.
func (v *server) listed() []*sender {
	var all []*sender
	for _, name := range v.names.Names {
		for _, to := range v.senders {
			if to.to.name == name || name == "*" {
				all = append(all, to)
			}
		}
	}
	return all
}

// syncStandbys returns the standbys that commits wait for. They correspond to the rows of pg_stat_replication
// whose sync_state is sync or quorum.
func (v *server) syncStandbys() (all []cluster.SyncStandby) {
	for i, to := range v.listed() {
		if v.names.Method == cluster.SyncAny || i < v.names.Num {
			all = append(all, cluster.SyncStandby{Backend: to.to.name, Flush: lsn(to.flushed)})
		}
	}
	return all
}
