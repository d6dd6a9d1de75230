// Package drbdpair is a model of two hosts that have one disk by DRBD 8.4, for tests that need many of them or none of the time that a
// real pair takes. A host answers the commands drbdadm, drbdsetup, mount and umount as a real one does, with the same exit codes,
// and keeps the rules that make a take-over difficult:
//
//   - A disk that was cut off goes on calling itself up to date.
//   - A link that is cut goes unnoticed for some time (Notice), in which writes end on neither side.
//   - A primary that then has no other host is frozen: its writes do not end, and nothing that uses the disk can be ended.
//   - The fence-peer handler is called once for that, and its answer counts.
//   - Two hosts that were primary without each other do not connect any more.
//   - A primary that disconnects in order marks the other disk Outdated.
//   - resume-io ends an operator's suspend-io and DRBD's own freeze together.
//
// Pair.Nine adds what DRBD 9.3.2 does differently:
//
//   - A primary refuses an orderly disconnect from a host that has no disk, and so that host cannot take the resource down.
//   - The shutdown of a host disconnects in order (Host.Shutdown), as drbd-utils after 9.34 do.
//   - A frozen primary that meets a newer primary marks its own disk Outdated, fails its writes, and calls pri-on-incon-degr.
//
// Writes are numbers, and the test knows which of them were acknowledged. A model is driven by one goroutine. Its script for 8.4 is
// run on a real pair, too, by test/storage.
package drbdpair

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Resource is the name of the one resource.
const Resource = "r0"

// The fence-peer handler's answers that DRBD acts on; the others leave it frozen.
const (
	PeerOutdated = 4
	PeerStopped  = 7
)

// Pair is two hosts with one disk.
type Pair struct {
	hosts [2]*Host
	cut   bool
	last  int // write
	// Acknowledged are the writes of which somebody was told that they are done.
	Acknowledged []int
	uuid         int
	// Asynchronous is protocol A: a write ends although the link is cut.
	Asynchronous bool
	// Nine has the hosts print what DRBD 9 does, and follow its rules.
	Nine bool
}

// Host is one of them.
type Host struct {
	pair *Pair
	n    int
	// Handler is DRBD's fence-peer handler; its result is the exit code.
	Handler func() int
	// Unfence is DRBD's unfence-peer handler, which is called when this host has brought the other disk up to date.
	Unfence func()
	// Degraded counts the calls of DRBD's pri-on-incon-degr handler.
	Degraded int
	// Options are those of the kernel that differ from the files, by name. `drbdadm adjust` removes them. Only "fencing" has an effect.
	Options map[string]string
	// FencePeer is the fence-peer handler that the files name, or "" for pgproxy's. It has no effect.
	FencePeer string
	// ShuttingDown is true while systemd stops the services of the host.
	ShuttingDown bool
	// MountedAt is the directory where the disk was mounted last.
	MountedAt string

	// On the disk.
	writes   map[int]bool
	uuid     int   // of the generation that was written last
	came     []int // the generations before it
	meta     string
	crashed  bool // it was primary when the host lost its power
	attached bool
	behind   bool // the other host's disk was Outdated when the kernel last had the resource

	// In the kernel.
	configured, primary, frozen, mounted, connecting, connected bool
	suspended                                                   bool // by an operator
	disk                                                        string
	peerDisk                                                    string
	pending                                                     []int
	syncing                                                     bool // from the other host
	discards                                                    bool // its own changes, for those of the other host
}

// New returns two hosts that are connected and have the same disk. None is primary.
func New() *Pair {
	p := &Pair{uuid: 1}
	for n := range p.hosts {
		p.hosts[n] = &Host{pair: p, n: n, writes: make(map[int]bool), uuid: 1, meta: "UpToDate", Handler: func() int { return 1 }, Unfence: func() {}}
	}
	for _, h := range p.hosts {
		h.adjust()
	}
	return p
}

// Host returns host 0 or 1.
func (p *Pair) Host(n int) *Host { return p.hosts[n] }

func (h *Host) peer() *Host { return h.pair.hosts[1-h.n] }

// Cut breaks the link; the hosts have not noticed it yet.
func (p *Pair) Cut() { p.cut = true }

// Join mends the link, and hosts that try to connect do.
func (p *Pair) Join() {
	p.cut = false
	p.connect()
}

// Notice lets the time pass in which DRBD gives up a host that does not answer.
func (p *Pair) Notice() {
	for _, h := range p.hosts {
		if h.connected && (p.cut || !h.peer().connected) {
			h.lose()
		}
	}
	p.connect()
}

// lose is what a host does that has lost the other one without a word.
func (h *Host) lose() {
	h.connected, h.connecting = false, true
	known := h.peerDisk
	if h.peerDisk == "UpToDate" || h.peerDisk == "Diskless" {
		h.peerDisk = "DUnknown"
	}
	if h.syncing {
		h.syncing = false
		h.meta = "Inconsistent"
	}
	switch {
	case h.primary && h.disk == "Diskless":
		h.pending = nil // they fail
	case h.primary && h.Options["fencing"] == "" && (known == "UpToDate" || known == "Diskless"):
		h.frozen = true
		h.fence()
	case h.primary:
		h.alone()
		h.complete()
	}
}

// fence asks the handler whether the other host is out of the way.
func (h *Host) fence() bool {
	switch h.Handler() {
	case 3, PeerOutdated, PeerStopped:
		h.peerDisk = "Outdated"
		if h.frozen {
			h.resume()
		}
		return true
	case 6:
		if !h.primary {
			h.disk, h.meta = "Outdated", "Outdated"
		}
	}
	return false
}

// resume lets frozen writes go on: they end on the disk that there is, or fail.
func (h *Host) resume() {
	if !h.frozen {
		return
	}
	h.frozen = false
	if h.disk == "Diskless" || h.disk == "Outdated" {
		h.pending = nil // they fail
		return
	}
	h.alone()
	h.complete()
}

// alone begins a generation that only this disk has.
func (h *Host) alone() {
	h.pair.uuid++
	h.came, h.uuid = append(slices.Clone(h.came), h.uuid), h.pair.uuid
}

// complete ends the pending writes, unless an operator holds them.
func (h *Host) complete() {
	if h.suspended {
		return
	}
	for _, w := range h.pending {
		h.writes[w] = true
		if h.connected && h.peer().disk != "Diskless" {
			h.peer().writes[w] = true
		}
	}
	h.pair.Acknowledged = append(h.pair.Acknowledged, h.pending...)
	h.pending = nil
}

// connect lets hosts that try to connect meet.
func (p *Pair) connect() {
	a, b := p.hosts[0], p.hosts[1]
	if p.cut || !a.connecting || !b.connecting || a.connected || b.connected {
		return
	}
	a.connecting, b.connecting = false, false
	source := p.source()
	if source == nil && a.discards != b.discards {
		source = map[bool]*Host{false: a, true: b}[a.discards]
	}
	a.discards, b.discards = false, false
	// A primary becomes the target of a synchronization only if its disk is half a copy already (drbd_receiver.c, drbd_sync_handshake).
	if a.primary && b.primary || source == nil || source.peer().primary && source.peer().disk != "Inconsistent" {
		if p.Nine && source != nil {
			source.peer().meetNewer()
		}
		return // both are StandAlone
	}
	target := source.peer()
	a.connected, b.connected = true, true
	a.peerDisk, b.peerDisk = b.disk, a.disk
	if a.disk == "Diskless" || b.disk == "Diskless" {
		return
	}
	if source.uuid == target.uuid && !source.crashed && !target.crashed && target.meta != "Inconsistent" {
		source.same(target)
		source.resumeConnected()
		return
	}
	target.syncing, target.disk, target.meta = true, "Inconsistent", "Inconsistent"
	source.disk, source.meta = "UpToDate", "UpToDate"
	source.peerDisk, target.peerDisk = "Inconsistent", "UpToDate"
	source.resumeConnected()
	target.resumeConnected()
}

// meetNewer is what a primary of DRBD 9 does when it finds that the other host has newer data.
func (h *Host) meetNewer() {
	if h.frozen && h.disk == "UpToDate" && h.uuid != h.peer().uuid {
		h.disk, h.meta, h.pending = "Outdated", "Outdated", nil
		h.Degraded++
	}
}

// source returns the host whose disk the other one gets; nil where both have what the other has not.
func (p *Pair) source() *Host {
	a, b := p.hosts[0], p.hosts[1]
	switch {
	case a.meta == "Inconsistent" && b.meta == "Inconsistent", a.disk == "Diskless" && b.disk == "Diskless":
		return nil
	case b.meta == "Inconsistent" || b.disk == "Diskless":
		return a
	case a.meta == "Inconsistent" || a.disk == "Diskless":
		return b
	case a.uuid == b.uuid && (b.primary || b.crashed && !a.crashed && !a.primary):
		return b
	case a.uuid == b.uuid:
		return a
	case slices.Contains(a.came, b.uuid):
		return a
	case slices.Contains(b.came, a.uuid):
		return b
	}
	return nil
}

// resumeConnected ends the frozen writes of a primary whose link is back.
func (h *Host) resumeConnected() {
	if h.frozen {
		h.frozen = false
		h.complete()
	}
}

// same makes both disks the same.
func (h *Host) same(target *Host) {
	target.writes = maps.Clone(h.writes)
	target.uuid, target.came = h.uuid, h.came
	for _, x := range []*Host{h, target} {
		x.disk, x.meta, x.peerDisk, x.syncing, x.crashed = "UpToDate", "UpToDate", "UpToDate", false, false
	}
}

// Sync lets a synchronization that is under way end.
func (p *Pair) Sync() {
	for _, h := range p.hosts {
		if h.syncing && h.connected && !p.cut {
			h.peer().same(h)
			h.peer().Unfence()
		}
	}
}

// PowerOff ends a host with all that runs there. Writes that have not ended are not acknowledged any more.
func (h *Host) PowerOff() {
	h.crashed = h.crashed || h.primary && h.disk != "Diskless"
	*h = Host{
		pair: h.pair, n: h.n, Handler: h.Handler, Unfence: h.Unfence, writes: h.writes, uuid: h.uuid, came: h.came, meta: h.meta, crashed: h.crashed,
		behind: h.knowsBehind(),
	}
}

// Shutdown ends a host in order, after its services have stopped.
func (h *Host) Shutdown() {
	if h.pair.Nine && h.connected {
		h.disconnect(false) // drbd-graceful-disconnect.service
	}
	h.PowerOff()
}

// knowsBehind is what a disk remembers of the other one.
func (h *Host) knowsBehind() bool {
	return h.configured && h.peerDisk == "Outdated" || !h.configured && h.behind
}

// Write writes on the mounted disk and reports whether the write has ended. If it has not, it may later.
func (h *Host) Write() bool {
	if !h.mounted {
		return false
	}
	h.pair.last++
	w := h.pair.last
	local, other := h.disk != "Diskless", h.connected && h.peer().disk != "Diskless"
	switch {
	case h.disk == "Outdated" && !other:
		return false // an error
	case h.suspended:
		h.pending = append(h.pending, w)
		return false
	case h.pair.Asynchronous && h.pair.cut && !h.frozen && local:
		other = false
	case h.frozen, h.connected && (h.pair.cut || !h.peer().connected):
		h.pending = append(h.pending, w)
		return false
	case !local && !other:
		return false // an error
	}
	if local {
		h.writes[w] = true
	}
	if other {
		h.peer().writes[w] = true
	}
	if h.connected && !other {
		h.diverge()
	}
	h.pair.Acknowledged = append(h.pair.Acknowledged, w)
	return true
}

// diverge begins a new generation with the first write that the other disk does not get.
func (h *Host) diverge() {
	if h.uuid == h.peer().uuid {
		h.alone()
	}
}

// FailDisk takes the disk away as an error of it does.
func (h *Host) FailDisk() {
	h.disk, h.attached = "Diskless", false
	if h.connected && !h.pair.cut {
		h.peer().peerDisk = "Diskless"
	}
}

// Mounted reports whether programs on this host see the disk.
func (h *Host) Mounted() bool { return h.mounted }

// Lacks returns the acknowledged writes that this host's disk does not have.
func (h *Host) Lacks() []int {
	var all []int
	for _, w := range h.pair.Acknowledged {
		if !h.writes[w] {
			all = append(all, w)
		}
	}
	return all
}

// GiveUp has writes not count any more: somebody does without them.
func (p *Pair) GiveUp(writes []int) {
	p.Acknowledged = slices.DeleteFunc(p.Acknowledged, func(w int) bool { return slices.Contains(writes, w) })
}

// ahead returns the writes that the other host's disk does not have.
func (h *Host) ahead() (all []int) {
	for w := range h.writes {
		if !h.peer().writes[w] {
			all = append(all, w)
		}
	}
	return all
}

// Writes reports whether a write on this host would end now, on its own disk.
func (h *Host) Writes() bool {
	return h.mounted && !h.frozen && !h.suspended && h.disk != "Diskless" && h.disk != "Outdated" && !(h.connected && (h.pair.cut || !h.peer().connected))
}

func (h *Host) String() string {
	return fmt.Sprintf("h%d{%s mounted:%t uuid:%d pending:%d}", h.n+1, strings.Join(strings.Fields(h.status()), " "), h.mounted, h.uuid, len(h.pending))
}
