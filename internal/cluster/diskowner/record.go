// Package diskowner records which of two hosts owns a data directory on replicated storage such as DRBD. The
// owner runs PostgreSQL, and the other host keeps a block-level copy of the disk.
//
// The record is part of the cluster state, so a majority has stored each change before it takes effect.
// Safety rests on one rule: before a commit is written to only one disk, the record must show that the other
// disk is out of date. The state that a disk reports about itself cannot be trusted, because a disk that was
// disconnected still reports that it is up to date.
//
// All functions are pure. The caller uses the epochs of the cluster state to order the changes.
package diskowner

import (
	"fmt"
	"slices"
)

// Disk records the owner of a replicated data directory, and which hosts have an up-to-date copy. It is
// immutable, so its methods return a modified copy. Hosts are identified by their backend names.
type Disk struct {
	Hosts []string `json:"hosts"`
	// disk owner, the only host that may write; empty if there is none yet or the disk is set aside
	Holder string `json:"holder,omitempty"`
	// Term increases with each change of the owner. Both hosts have the same system identifier and timeline,
	// so only the term distinguishes a command for the old owner from one for the new owner.
	Term uint64 `json:"term,omitempty"`
	// Current lists the hosts whose disk has every acknowledged commit. It is nil until the disk has had an
	// owner.
	Current []string `json:"current,omitempty"`
	// Since is the epoch at which writes were last restricted to one disk. Earlier observations of the disks
	// do not cover the writes since then.
	Since uint64 `json:"since,omitempty"`
	// Accepted is a host that an operator has allowed to take over even though its disk lacks commits. It
	// stays set until that host is in Current.
	Accepted string `json:"accepted,omitempty"`
	// Standby is a streaming standby that an operator has chosen to replace the server on the disk.
	Standby string `json:"standby,omitempty"`
}

// Aside reports whether the disk is set aside, that is, it had an owner and has none anymore.
func (d Disk) Aside() bool { return d.Holder == "" && d.Term != 0 }

// Other returns the name of the other host of the disk, or "" if there is none.
func (d Disk) Other(host string) string {
	for _, h := range d.Hosts {
		if h != host {
			return h
		}
	}
	return ""
}

// Rename returns the record for a new list of hosts. names maps the old name of each remaining host to its
// new name. The disk of an added host is not up to date. The record is reset if the owner is removed, or if
// the disk is set aside and no up-to-date host remains.
func (d Disk) Rename(hosts []string, names map[string]string) Disk {
	next := d
	next.Hosts, next.Holder, next.Accepted, next.Current = hosts, names[d.Holder], names[d.Accepted], nil
	for _, host := range d.Current {
		if name, stays := names[host]; stays {
			next.Current = append(next.Current, name)
		}
	}
	if next.Holder == "" && (d.Holder != "" || next.Current == nil) {
		return Disk{Hosts: hosts}
	}
	return next
}

// SetAside leaves the disk without an owner, because a standby replaces the server. From then on neither host
// may write without the other. Current still lists the disks that have all commits of the replaced server.
func (d Disk) SetAside() Disk {
	d.Holder, d.Accepted = "", ""
	d.Term++
	return d
}

// MayHold returns the reason why a host must not become the disk owner, or "" if it may.
func (d Disk) MayHold(host string) string {
	switch {
	case !slices.Contains(d.Hosts, host):
		return host + " is not a host of the DRBD disk"
	case d.Term != 0 && !slices.Contains(d.Current, host) && d.Accepted != host:
		return "the disk of " + host + " lacks commits that were acknowledged"
	}
	return ""
}

// Give makes a host the disk owner. From then on the former owner may not write without the other host. Its
// disk stays in Current until the new owner writes alone, so it can take over again if the new owner fails to
// start.
func (d Disk) Give(host string) (Disk, error) {
	if why := d.MayHold(host); why != "" {
		return d, fmt.Errorf("%s cannot own the DRBD disk: %s", host, why)
	}
	if d.Term == 0 {
		d.Current = []string{host} // the state of the other disks is not known yet
	}
	d.Holder = host
	d.Term++
	return d.Withdraw(), nil
}

// Accept allows a host to take over even though its disk lacks commits.
func (d Disk) Accept(host string) (Disk, error) {
	switch {
	case !slices.Contains(d.Hosts, host):
		return d, fmt.Errorf("%s is not a host of the DRBD disk", host)
	case slices.Contains(d.Current, host):
		return d, fmt.Errorf("the disk of %s has every acknowledged commit, so it can take over without --accept-loss", host)
	}
	d.Accepted, d.Standby = host, ""
	return d, nil
}

// Withdraw cancels an operator's promote --accept-loss, unless the chosen host already owns the disk.
func (d Disk) Withdraw() Disk {
	d.Standby = ""
	if d.Accepted != d.Holder {
		d.Accepted = ""
	}
	return d
}

// Rely records that writes go only to the disk of the host named by on. That is the owner if it continues
// without the other host, or the other host if the owner's disk has failed. Rely updates Since even if
// Current stays the same, which invalidates earlier observations of the disks.
func (d Disk) Rely(holder string, term uint64, on string, epoch uint64) (Disk, error) {
	if err := d.checkOwner(holder, term); err != nil {
		return d, err
	}
	if !slices.Contains(d.Current, on) && d.Accepted != on {
		return d, fmt.Errorf("the disk of %s lacks commits that were acknowledged", on)
	}
	d.Current, d.Since, d.Accepted = []string{on}, epoch, ""
	return d, nil
}

// Rejoin records that the disks of the owner (host) and of peer are in sync again, and that both receive
// every write before it is acknowledged. seen is the epoch that the owner had applied when it began to
// inspect the disks.
func (d Disk) Rejoin(host string, term uint64, peer string, seen uint64) (Disk, error) {
	if err := d.checkOwner(host, term); err != nil {
		return d, err
	}
	switch {
	case !slices.Contains(d.Hosts, peer):
		return d, fmt.Errorf("%s is not a host of the DRBD disk", peer)
	case seen < d.Since:
		return d, fmt.Errorf("writes have gone to only one disk since the disks were seen in sync")
	}
	d.Current = slices.Clone(d.Current)
	for _, h := range []string{host, peer} {
		if !slices.Contains(d.Current, h) {
			d.Current = append(d.Current, h)
		}
	}
	d.Accepted = ""
	return d, nil
}

func (d Disk) checkOwner(host string, term uint64) error {
	if d.Holder != host || d.Term != term {
		return fmt.Errorf("%s does not own the disk in term %d: the owner is %q, in term %d", host, term, d.Holder, d.Term)
	}
	return nil
}

// Split reports whether both hosts have written data that the other host lacks. a and b are their DRBD data
// generations, newest first. There is a split brain if neither list contains the newest generation of the
// other. Split returns false if either list is empty.
func Split(a, b []uint64) bool {
	return len(a) > 0 && len(b) > 0 && !slices.Contains(a, b[0]) && !slices.Contains(b, a[0])
}
