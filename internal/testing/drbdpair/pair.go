// Package drbdpair simulates two hosts that share a DRBD 8.4 disk, for tests that need many pairs or cannot
// wait for a real one. A host responds to drbdadm, drbdsetup, mount and umount with the output and exit codes
// of a real host. The model includes the behaviors that make a takeover difficult:
//
//   - A disk that is cut off from its peer still reports UpToDate.
//   - A cut link is not noticed immediately (see Pair.Notice). Until then, no write completes.
//   - A primary that loses its peer is frozen. Its writes do not complete, and processes that use the disk
//     cannot be stopped.
//   - DRBD then calls the fence-peer handler once, and acts on its exit code.
//   - Two hosts that were both primary while disconnected refuse to reconnect.
//   - If a primary disconnects gracefully, the peer's disk becomes Outdated.
//   - resume-io ends both an operator's suspend-io and DRBD's own freeze.
//
// Pair.Nine enables the differences of DRBD 9.3.2:
//
//   - A primary refuses a graceful disconnect from a diskless peer, so that peer cannot take the resource
//     down.
//   - A host that shuts down disconnects gracefully (Host.Shutdown), as with drbd-utils after 9.34.
//   - A frozen primary that connects to a newer primary marks its own disk Outdated, fails its writes, and
//     calls pri-on-incon-degr.
//
// Writes are represented by numbers, and the model records which ones were acknowledged. It is not safe for
// concurrent use. test/storage runs the same script against the 8.4 model and a real pair.
package drbdpair

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Resource is the name of the only DRBD resource.
const Resource = "r0"

// These exit codes of the fence-peer handler make DRBD resume I/O on a frozen primary.
const (
	PeerOutdated = 4
	PeerStopped  = 7
)

// Pair is two simulated hosts that share a DRBD disk.
type Pair struct {
	hosts     [2]*Host
	cut       bool
	lastWrite int // number of the most recent write
	// Acknowledged lists the writes that were reported to the writer as complete.
	Acknowledged []int
	uuid         int
	// Asynchronous selects DRBD protocol A, in which a write completes even if the link is cut.
	Asynchronous bool
	// Nine selects the output format and behavior of DRBD 9.
	Nine bool
}

// Host is one of the two hosts of a Pair.
type Host struct {
	pair *Pair
	n    int
	// Handler is DRBD's fence-peer handler. It returns the exit code.
	Handler func() int
	// Unfence is DRBD's unfence-peer handler. It is called when this host has finished resynchronizing the
	// peer's disk.
	Unfence func()
	// Degraded counts the calls of DRBD's pri-on-incon-degr handler.
	Degraded int
	// Options contains the options, by name, whose value in the kernel differs from the configuration files.
	// `drbdadm adjust` clears it. Only "fencing" affects the model.
	Options map[string]string
	// FencePeer is the fence-peer handler in the configuration files, or "" for pgproxy's. It affects only
	// the output of dump-xml.
	FencePeer string
	// ShuttingDown is true while systemd stops the services of the host.
	ShuttingDown bool
	// MountedAt is the directory on which the disk was last mounted.
	MountedAt string

	// The following state is stored on the disk and survives a power failure.
	writes          map[int]bool
	uuid            int   // current data generation
	oldGenerations  []int // earlier data generations, oldest first
	meta            string
	crashed         bool // true if the host lost power while it was primary
	attached        bool
	peerWasOutdated bool // true if the peer's disk was Outdated when the resource last went down

	// The following state is in the kernel and is lost in a power failure.
	configured, primary, frozen, mounted, connecting, connected bool
	suspended                                                   bool // true after drbdadm suspend-io
	disk                                                        string
	peerDisk                                                    string
	pending                                                     []int
	syncing                                                     bool // true while this disk is being resynchronized from the peer
	discards                                                    bool // true while connecting with --discard-my-data
}

// New returns a pair of connected hosts with identical disks. Neither host is primary.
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

// Cut breaks the link. The hosts do not notice until Notice is called.
func (p *Pair) Cut() { p.cut = true }

// Join restores the link. The hosts reconnect if both are trying to.
func (p *Pair) Join() {
	p.cut = false
	p.connect()
}

// Notice simulates the expiry of DRBD's timeout, after which a host drops the connection to an unresponsive
// peer.
func (p *Pair) Notice() {
	for _, h := range p.hosts {
		if h.connected && (p.cut || !h.peer().connected) {
			h.losePeer()
		}
	}
	p.connect()
}

// losePeer handles the unexpected loss of the connection to the peer.
func (h *Host) losePeer() {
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
		h.pending = nil // the pending writes fail
	case h.primary && h.Options["fencing"] == "" && (known == "UpToDate" || known == "Diskless"):
		h.frozen = true
		h.fence()
	case h.primary:
		h.newGeneration()
		h.complete()
	}
}

// fence calls the fence-peer handler and reports whether the peer is now known to be fenced.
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

// resume unfreezes I/O. The pending writes complete on the local disk, or fail if it is Diskless or Outdated.
func (h *Host) resume() {
	if !h.frozen {
		return
	}
	h.frozen = false
	if h.disk == "Diskless" || h.disk == "Outdated" {
		h.pending = nil // the pending writes fail
		return
	}
	h.newGeneration()
	h.complete()
}

// newGeneration starts a data generation that only this disk has.
func (h *Host) newGeneration() {
	h.pair.uuid++
	h.oldGenerations, h.uuid = append(slices.Clone(h.oldGenerations), h.uuid), h.pair.uuid
}

// complete completes the pending writes, unless suspend-io is in effect.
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

// connect connects the hosts if the link is up and both are trying to connect.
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
	// A primary can become a synchronization target only if its disk is already Inconsistent
	// (drbd_receiver.c, drbd_sync_handshake).
	if a.primary && b.primary || source == nil || source.peer().primary && source.peer().disk != "Inconsistent" {
		if p.Nine && source != nil {
			source.peer().outdateIfSuperseded()
		}
		return // both hosts are now StandAlone
	}
	target := source.peer()
	a.connected, b.connected = true, true
	a.peerDisk, b.peerDisk = b.disk, a.disk
	if a.disk == "Diskless" || b.disk == "Diskless" {
		return
	}
	if source.uuid == target.uuid && !source.crashed && !target.crashed && target.meta != "Inconsistent" {
		source.copyTo(target)
		source.resumeConnected()
		return
	}
	target.syncing, target.disk, target.meta = true, "Inconsistent", "Inconsistent"
	source.disk, source.meta = "UpToDate", "UpToDate"
	source.peerDisk, target.peerDisk = "Inconsistent", "UpToDate"
	source.resumeConnected()
	target.resumeConnected()
}

// outdateIfSuperseded simulates a frozen DRBD 9 primary that finds newer data on its peer.
func (h *Host) outdateIfSuperseded() {
	if h.frozen && h.disk == "UpToDate" && h.uuid != h.peer().uuid {
		h.disk, h.meta, h.pending = "Outdated", "Outdated", nil
		h.Degraded++
	}
}

// source returns the host that would be the synchronization source. It returns nil after a split brain, or if
// neither disk is usable.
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
	case slices.Contains(a.oldGenerations, b.uuid):
		return a
	case slices.Contains(b.oldGenerations, a.uuid):
		return b
	}
	return nil
}

// resumeConnected unfreezes a primary that has reconnected, and completes its pending writes.
func (h *Host) resumeConnected() {
	if h.frozen {
		h.frozen = false
		h.complete()
	}
}

// copyTo makes target's disk identical to h's, and marks both UpToDate.
func (h *Host) copyTo(target *Host) {
	target.writes = maps.Clone(h.writes)
	target.uuid, target.oldGenerations = h.uuid, h.oldGenerations
	for _, x := range []*Host{h, target} {
		x.disk, x.meta, x.peerDisk, x.syncing, x.crashed = "UpToDate", "UpToDate", "UpToDate", false, false
	}
}

// Sync completes any resynchronization that is in progress.
func (p *Pair) Sync() {
	for _, h := range p.hosts {
		if h.syncing && h.connected && !p.cut {
			h.peer().copyTo(h)
			h.peer().Unfence()
		}
	}
}

// PowerOff simulates a power failure. The host's pending writes are never acknowledged.
func (h *Host) PowerOff() {
	h.crashed = h.crashed || h.primary && h.disk != "Diskless"
	*h = Host{
		pair: h.pair, n: h.n, Handler: h.Handler, Unfence: h.Unfence, writes: h.writes, uuid: h.uuid, oldGenerations: h.oldGenerations, meta: h.meta, crashed: h.crashed,
		peerWasOutdated: h.knowsPeerOutdated(),
	}
}

// Shutdown simulates a clean shutdown of the host, after its services have stopped.
func (h *Host) Shutdown() {
	if h.pair.Nine && h.connected {
		h.disconnect(false) // as drbd-graceful-disconnect.service does
	}
	h.PowerOff()
}

// knowsPeerOutdated reports whether this host has recorded the peer's disk as Outdated.
func (h *Host) knowsPeerOutdated() bool {
	return h.configured && h.peerDisk == "Outdated" || !h.configured && h.peerWasOutdated
}

// Write issues a write on the mounted disk and reports whether it completed. A write that is blocked may
// complete later.
func (h *Host) Write() bool {
	if !h.mounted {
		return false
	}
	h.pair.lastWrite++
	w := h.pair.lastWrite
	local, other := h.disk != "Diskless", h.connected && h.peer().disk != "Diskless"
	switch {
	case h.disk == "Outdated" && !other:
		return false // I/O error
	case h.suspended:
		h.pending = append(h.pending, w)
		return false
	case h.pair.Asynchronous && h.pair.cut && !h.frozen && local:
		other = false
	case h.frozen, h.connected && (h.pair.cut || !h.peer().connected):
		h.pending = append(h.pending, w)
		return false
	case !local && !other:
		return false // I/O error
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

// diverge starts a new data generation at the first write that does not reach the peer's disk.
func (h *Host) diverge() {
	if h.uuid == h.peer().uuid {
		h.newGeneration()
	}
}

// FailDisk detaches the local disk, as DRBD does after an I/O error.
func (h *Host) FailDisk() {
	h.disk, h.attached = "Diskless", false
	if h.connected && !h.pair.cut {
		h.peer().peerDisk = "Diskless"
	}
}

// Mounted reports whether the disk is mounted on this host.
func (h *Host) Mounted() bool { return h.mounted }

// Inconsistent reports whether the disk is unusable until a resynchronization has completed.
func (h *Host) Inconsistent() bool { return h.meta == "Inconsistent" }

// Lacks returns the acknowledged writes that are missing from this host's disk.
func (h *Host) Lacks() []int {
	var all []int
	for _, w := range h.pair.Acknowledged {
		if !h.writes[w] {
			all = append(all, w)
		}
	}
	return all
}

// GiveUp removes writes from Acknowledged, for tests in which their loss is accepted.
func (p *Pair) GiveUp(writes []int) {
	p.Acknowledged = slices.DeleteFunc(p.Acknowledged, func(w int) bool { return slices.Contains(writes, w) })
}

// writesMissingOnPeer returns the writes that are on this host's disk but not on the peer's.
func (h *Host) writesMissingOnPeer() (all []int) {
	for w := range h.writes {
		if !h.peer().writes[w] {
			all = append(all, w)
		}
	}
	return all
}

// Writes reports whether a write on this host would complete immediately on the local disk.
func (h *Host) Writes() bool {
	return h.mounted && !h.frozen && !h.suspended && h.disk != "Diskless" && h.disk != "Outdated" && !(h.connected && (h.pair.cut || !h.peer().connected))
}

func (h *Host) String() string {
	return fmt.Sprintf("h%d{%s mounted:%t uuid:%d pending:%d}", h.n+1, strings.Join(strings.Fields(h.status()), " "), h.mounted, h.uuid, len(h.pending))
}
