package drbd

import "fmt"

// Action is the kind of a Step.
type Action string

// These are the values of Action. The Service executes the first group. The second group changes the
// ownership record, which requires a majority of the members.
const (
	None    Action = ""
	Adjust  Action = "adjust"  // configure, attach and connect the resource as necessary
	Promote Action = "promote" // make this host the DRBD primary
	Mount   Action = "mount"
	Unmount Action = "unmount"
	Demote  Action = "demote"
	Cut     Action = "cut"     // disconnect by force, so that the peer freezes its writes
	Abandon Action = "abandon" // detach the disk, so that frozen writes fail
	Renew   Action = "renew"   // attach the disk again after an I/O error or Abandon
	Resume  Action = "resume"  // let frozen writes complete

	GoAlone Action = "go alone" // record that the peer's disk receives no writes, then Resume or Promote
	Rely    Action = "rely"     // record that only the peer's disk receives writes
	Rejoin  Action = "rejoin"   // record that both disks are up to date again
)

// Order says what this host has to do with the disk, according to the owner that the cluster state records.
type Order uint8

// These are the values of Order.
const (
	Leave  Order = iota // change nothing, because the owner is unknown or there has never been one
	Hold                // this host owns the disk and must mount it
	GiveUp              // the peer owns the disk, or a standby has replaced the server on it
)

// Look is the result of one inspection of the disk on this host.
type Look struct {
	Status
	Mounted bool `json:"mounted,omitempty"`
	// Generations lists DRBD's data generation identifiers, newest first. Ahead is the number of bytes that
	// the peer is missing. Both are read only while the hosts are disconnected and this host is not taking
	// over.
	Generations []uint64 `json:"generations,omitempty"`
	Ahead       uint64   `json:"ahead,omitempty"`
	// Unsafe describes the active DRBD settings that could let this host acknowledge a write that the peer's
	// disk lacks, and how to correct them. Unchecked is the error of the last attempt to read the settings.
	// If it is set, Unsafe may be the result of an earlier attempt.
	Unsafe    string `json:"unsafe,omitempty"`
	Unchecked string `json:"unchecked,omitempty"`
}

// View is the complete input of Next.
type View struct {
	Look
	Order Order
	// Own is true if the cluster state records that the local disk has every acknowledged commit. Peer is the
	// same for the peer's disk.
	Own, Peer bool
	// Accepted is true if an operator has told this host to take over even though its disk is missing
	// commits.
	Accepted bool
	// Split is true in a split brain: each disk has writes that the other lacks, and an operator must choose
	// which ones to discard.
	Split bool
	// Waited is true once the peer has had GiveUpWait to release the disk.
	Waited bool
}

// Step is the next action and the reason for it. Trouble is set if the situation needs an operator's
// attention.
type Step struct {
	Action  Action
	Why     string
	Trouble string
}

// Next returns the next step toward the state that v.Order requires. It depends only on the observed state,
// so an interrupted step is repeated after a crash and a completed step is not. The final state of the owner
// is a mounted disk.
func Next(v View) Step {
	switch {
	case v.Order == Leave:
		return wait("the owner of the disk is unknown")
	case !v.Configured:
		return Step{Action: Adjust, Why: "DRBD does not have the resource yet"}
	case v.Order == Hold && v.Role == Primary:
		return nextAsOwner(v)
	case v.Order == Hold:
		return nextAsCandidate(v)
	case v.Role == Primary && (v.Frozen || v.Suspended):
		// Make the blocked writes fail first, because the disk cannot be unmounted while they are pending.
		return Step{Action: Abandon, Why: "this host no longer owns the disk, so its blocked writes must fail"}
	case v.Role == Primary:
		return releaseDisk(v, "this host no longer owns the disk")
	}
	return nextAsSecondary(v)
}

// inSync reports whether each write reaches both disks before it is acknowledged.
func (s Status) inSync() bool {
	return s.Connection == Connected && s.Disk == UpToDate && s.PeerDisk == UpToDate
}

func nextAsOwner(v View) Step {
	switch {
	case v.Disk != UpToDate && v.Own && v.PeerDisk == UpToDate:
		return Step{Action: Rely, Why: "the local disk has failed, and DRBD is using the peer's disk"}
	case v.Disk == Diskless && v.PeerDisk == UpToDate:
		return refuse("the local disk has failed, and DRBD is using the peer's disk: move the server to the peer")
	case v.Disk == Diskless:
		// The disk was detached, either by an I/O error or by an Abandon step while the peer was the owner.
		// Become a secondary, so that it can be attached again.
		return releaseDisk(v, "the local disk is detached, so every write fails")
	case v.Frozen && v.Disk == Inconsistent:
		// An inconsistent disk is unusable, even if the cluster state names this host as its owner.
		return refuse("the local disk is only partly synchronized, and the peer with the complete data is unreachable: bring the peer back")
	case v.Disk == Outdated && v.PeerDisk != UpToDate:
		return refuse("DRBD has marked the local disk Outdated because the peer has newer data: every write fails")
	case v.Frozen && (!v.Suspended || v.Peer):
		// Record that the peer's disk is out of date, and then resume writes. Record it even if the cluster
		// state already says so, because a Rejoin from before the disconnect may still be in flight.
		//
		// While an operator has suspended I/O, the step only updates the cluster state. That update cannot
		// wait, because the operator's resume-io would also release the writes that DRBD has frozen.
		return Step{Action: GoAlone, Why: "the peer is unreachable, and writes are frozen"}
	case v.Disk == UpToDate && !v.inSync() && v.Peer:
		return Step{Action: GoAlone, Why: "the peer's disk is not receiving writes"}
	case v.Unsafe != "" && v.Own && v.Peer && v.Disk == UpToDate:
		return Step{Action: GoAlone, Why: "DRBD's settings do not guarantee that writes reach the peer's disk"}
	case v.Suspended:
		return refuseSuspended(v)
	case !v.Mounted:
		return Step{Action: Mount, Why: "this host owns the disk"}
	case v.inSync() && (!v.Own || !v.Peer && v.Unsafe == "" && v.Unchecked == ""):
		return Step{Action: Rejoin, Why: "both disks are up to date again"}
	case v.Connection == StandAlone:
		return Step{Action: Adjust, Why: "DRBD is disconnected from the peer and is not trying to reconnect"}
	}
	return wait("this host owns the disk and has mounted it")
}

// nextAsCandidate returns the step for a host that owns the disk but is not the DRBD primary yet. Although
// the cluster state names it as the owner, DRBD's own disk state can still prevent the promotion.
func nextAsCandidate(v View) Step {
	switch {
	case v.Disk == Diskless:
		return Step{Action: Renew, Why: "the local disk is detached"}
	case v.Disk == Outdated && v.Accepted:
		return refuse("DRBD refuses to use the local disk, which is Outdated; to use it anyway, run on that host: drbdadm primary --force %s", v.Resource)
	case v.Disk != UpToDate && v.Disk != Consistent:
		return refuse("the local disk cannot be promoted, because it is %s", v.Disk)
	case v.Suspended:
		// Mounting would hang while I/O is suspended.
		return refuseSuspended(v)
	case v.Connection == Connected && v.PeerRole == Primary && !v.Waited:
		return wait("the peer is releasing the disk")
	case v.Connection == Connected && v.PeerRole == Primary:
		return Step{Action: Cut, Why: "the peer has not released the disk in time"}
	case !v.inSync():
		return Step{Action: GoAlone, Why: "this host takes over without the peer's disk"}
	}
	return Step{Action: Promote, Why: "this host takes over the disk"}
}

func refuseSuspended(v View) Step {
	return refuse("an operator has suspended writes to the DRBD disk; to resume them, run on that host: drbdadm resume-io %s", v.Resource)
}

// releaseDisk returns the next step toward making a DRBD primary a secondary. The agent stops the server
// concurrently.
func releaseDisk(v View, why string) Step {
	if v.Mounted {
		return Step{Action: Unmount, Why: why}
	}
	return Step{Action: Demote, Why: why}
}

// nextAsSecondary returns the step for a host that should receive the peer's writes.
func nextAsSecondary(v View) Step {
	switch {
	case v.Disk == Diskless:
		return Step{Action: Renew, Why: "the local disk is detached"}
	case v.Split:
		// Reconnecting would interfere with the operator's repair.
		return wait("split brain: an operator must choose which host's changes to discard")
	case v.Connection == StandAlone:
		return Step{Action: Adjust, Why: "DRBD is disconnected from the peer and is not trying to reconnect"}
	case v.Connection != Connected:
		return wait("waiting for the peer to connect")
	}
	return wait("this host receives the peer's writes")
}

func wait(format string, args ...any) Step { return Step{Why: fmt.Sprintf(format, args...)} }

func refuse(format string, args ...any) Step {
	s := wait(format, args...)
	s.Trouble = s.Why
	return s
}
