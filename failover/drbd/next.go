package drbd

import "fmt"

// Action is what a Step does.
type Action string

// The actions. The first group is carried out by a Service, the second by a majority of the members.
const (
	None    Action = ""
	Adjust  Action = "adjust"  // configure, attach and connect what is missing
	Promote Action = "promote" // make this host the primary
	Mount   Action = "mount"
	Unmount Action = "unmount"
	Demote  Action = "demote"
	Cut     Action = "cut"     // disconnect, so that the other host freezes
	Abandon Action = "abandon" // take the disk from below frozen writes, so that they fail
	Renew   Action = "renew"   // attach the disk again after an error or Abandon
	Resume  Action = "resume"  // let frozen writes go on

	GoAlone Action = "go alone" // have a majority record that the other disk gets nothing, then Resume or Promote
	Rely    Action = "rely"     // have it recorded that only the other disk gets what is written
	Rejoin  Action = "rejoin"   // have it recorded that both disks have everything again
)

// Order is what the cluster's state wants of this host.
type Order uint8

// The orders.
const (
	Leave  Order = iota // it is not known, or nobody has held the disk yet: everything stays as it is
	Hold                // the disk is to be mounted here
	GiveUp              // another host holds it, or it is set aside
)

// Look is what one look at this host has seen.
type Look struct {
	Status
	Mounted bool `json:"mounted,omitempty"`
	// Generations of the data, the newest first, and how many bytes the other host lacks. Only while the hosts are not connected,
	// and this one has nothing better to do.
	Generations []uint64 `json:"generations,omitempty"`
	Ahead       uint64   `json:"ahead,omitempty"`
	// Unsafe names the settings in effect with which this host could acknowledge a write that the other disk lacks, and how to
	// correct them. Unchecked is the error of the last attempt to read the settings; Unsafe is then the result of an earlier one.
	Unsafe    string `json:"unsafe,omitempty"`
	Unchecked string `json:"unchecked,omitempty"`
}

// View is all that Next looks at.
type View struct {
	Look
	Order Order
	// Own and Peer: the record says that this disk, and the other one, has every acknowledged commit.
	Own, Peer bool
	// Accepted: an operator has this host take over although its disk lacks commits.
	Accepted bool
	// Split: both disks have what the other one lacks, and an operator has to say whose changes go.
	Split bool
	// Waited: the other host has had its time to give the disk up.
	Waited bool
}

// Step is what is to be done next, and why. Trouble is set when that needs somebody's attention.
type Step struct {
	Action  Action
	Why     string
	Trouble string
}

// Next returns what is missing for the order. It goes by what is seen alone: after a crash the same step comes again,
// and one whose work is done does not. When there is nothing left to do, a host that holds the disk has it mounted.
func Next(v View) Step {
	switch {
	case v.Order == Leave:
		return wait("nobody has said who holds the disk")
	case !v.Configured:
		return Step{Action: Adjust, Why: "DRBD does not have the resource yet"}
	case v.Order == Hold && v.Role == Primary:
		return nextAsOwner(v)
	case v.Order == Hold:
		return nextAsCandidate(v)
	case v.Role == Primary && (v.Frozen || v.Suspended): // the disk could not be unmounted
		return Step{Action: Abandon, Why: "it holds the disk no more: what was not acknowledged fails"}
	case v.Role == Primary:
		return releaseDisk(v, "it holds the disk no more")
	}
	return nextAsSecondary(v)
}

// together reports whether each write is on both disks before it is acknowledged.
func (s Status) inSync() bool {
	return s.Connection == Connected && s.Disk == UpToDate && s.PeerDisk == UpToDate
}

func nextAsOwner(v View) Step {
	switch {
	case v.Disk != UpToDate && v.Own && v.PeerDisk == UpToDate:
		return Step{Action: Rely, Why: "its disk has failed, and it works on that of the other host"}
	case v.Disk == Diskless && v.PeerDisk == UpToDate:
		return refuse("its disk has failed, and it works on that of the other host: move the server there")
	case v.Disk == Diskless:
		return releaseDisk(v, "every write fails since its disk was taken away") // when another host was to hold it, or by an error
	case v.Frozen && v.Disk == Inconsistent: // whatever the record would let it do
		return refuse("its disk is half a copy, and the other host, which has everything, is lost: bring that back")
	case v.Disk == Outdated && v.PeerDisk != UpToDate:
		return refuse("DRBD has marked its disk Outdated because the other host has newer data: every write fails")
	case v.Frozen && (!v.Suspended || v.Peer):
		// Also where the record says so already: what was seen before the connection broke may still be on its way.
		// During an operator's suspend-io only the record changes. It cannot wait, because resume-io ends DRBD's freeze, too.
		return Step{Action: GoAlone, Why: "it has lost the other host, and writes stand still"}
	case v.Disk == UpToDate && !v.inSync() && v.Peer:
		return Step{Action: GoAlone, Why: "the other disk does not get what is written"}
	case v.Unsafe != "" && v.Own && v.Peer && v.Disk == UpToDate:
		return Step{Action: GoAlone, Why: "DRBD's settings do not guarantee that the other disk gets what is written"}
	case v.Suspended:
		return refuseSuspended(v)
	case !v.Mounted:
		return Step{Action: Mount, Why: "this host holds the disk"}
	case v.inSync() && (!v.Own || !v.Peer && v.Unsafe == "" && v.Unchecked == ""):
		return Step{Action: Rejoin, Why: "both disks have everything again"}
	case v.Connection == StandAlone:
		return Step{Action: Adjust, Why: "it is not connected with the other host, and does not try"}
	}
	return wait("it holds the disk")
}

// candidate: this host is to hold the disk and is not primary yet. The record has let it, and so its disk has everything,
// unless DRBD knows better.
func nextAsCandidate(v View) Step {
	switch {
	case v.Disk == Diskless:
		return Step{Action: Renew, Why: "it has no disk"}
	case v.Disk == Outdated && v.Accepted:
		return refuse("DRBD refuses to use its disk, which is Outdated; to use it all the same run on that host: drbdadm primary --force %s", v.Resource)
	case v.Disk != UpToDate && v.Disk != Consistent:
		return refuse("its disk is %s", v.Disk)
	case v.Suspended: // the mount would hang
		return refuseSuspended(v)
	case v.Connection == Connected && v.PeerRole == Primary && !v.Waited:
		return wait("the other host is giving up the disk")
	case v.Connection == Connected && v.PeerRole == Primary:
		return Step{Action: Cut, Why: "the other host does not give up the disk"}
	case !v.inSync():
		return Step{Action: GoAlone, Why: "it takes over without the other disk"}
	}
	return Step{Action: Promote, Why: "it takes over"}
}

func refuseSuspended(v View) Step {
	return refuse("an operator has suspended writes to its disk; to end that, run on that host: drbdadm resume-io %s", v.Resource)
}

// leave makes a primary one no more. The agent stops the server meanwhile.
func releaseDisk(v View, why string) Step {
	if v.Mounted {
		return Step{Action: Unmount, Why: why}
	}
	return Step{Action: Demote, Why: why}
}

// follower: this host gets what the other one writes.
func nextAsSecondary(v View) Step {
	switch {
	case v.Disk == Diskless:
		return Step{Action: Renew, Why: "it has no disk"}
	case v.Split:
		return wait("an operator has to say whose changes go") // to connect would disturb him
	case v.Connection == StandAlone:
		return Step{Action: Adjust, Why: "it is not connected with the other host, and does not try"}
	case v.Connection != Connected:
		return wait("it waits for the other host")
	}
	return wait("it gets what the other host writes")
}

func wait(format string, args ...any) Step { return Step{Why: fmt.Sprintf(format, args...)} }

func refuse(format string, args ...any) Step {
	s := wait(format, args...)
	s.Trouble = s.Why
	return s
}
