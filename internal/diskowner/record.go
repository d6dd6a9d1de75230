// Package diskowner records who holds a data directory that two hosts have: replicated storage such as DRBD, where one
// of them has PostgreSQL running and the other one a copy of the disk below it.
//
// The record is part of the cluster's state, and so a majority has each change on disk before it counts. It rests on
// one sentence: before the first commit that only one disk has, the record says that the other disk lacks it. What a
// disk says of itself is no test: one that was cut off calls itself up to date.
//
// Everything here is pure. The caller numbers the changes by the epochs of the state.
package diskowner

import (
	"fmt"
	"slices"
)

// Disk is a data directory that several hosts have. It is immutable: a change returns another one. Hosts are named by
// the members that run there.
type Disk struct {
	Hosts  []string `json:"hosts"`
	Holder string   `json:"holder,omitempty"` // the one that may write; "" none has yet, or the disk is set aside
	// Term grows with each holder. System identifier and timeline are the same on all hosts, so that nothing else
	// tells an order to the old holder from one to the new.
	Term uint64 `json:"term,omitempty"`
	// Current are the hosts whose disk has every acknowledged commit; nil while there was no holder.
	Current []string `json:"current,omitempty"`
	// Since is the epoch in which writes last went to fewer disks. What was seen of the disks before that says nothing
	// about what was written since.
	Since uint64 `json:"since,omitempty"`
	// Accepted is a host that an operator has take over although its disk lacks commits. It holds until that disk counts.
	Accepted string `json:"accepted,omitempty"`
	// Standby is a streaming standby that an operator has ordered to take the place of the server on both hosts.
	Standby string `json:"standby,omitempty"`
}

// Aside reports that the disk was taken from its holder and given to nobody.
func (d Disk) Aside() bool { return d.Holder == "" && d.Term != 0 }

// Other returns the host that has the disk together with this one; "" there is none.
func (d Disk) Other(host string) string {
	for _, h := range d.Hosts {
		if h != host {
			return h
		}
	}
	return ""
}

// Rename returns the record for other hosts. names has the new name of each host that stays; the disk of a new host has nothing
// that counts. If the holder does not stay, or no host with every commit of a disk that is set aside, the record begins again.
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

// SetAside takes the disk from its holder, because a standby takes the server's place. From this entry on neither host is allowed
// to go on alone. Current still says which disk has what the server had.
func (d Disk) SetAside() Disk {
	d.Holder, d.Accepted = "", ""
	d.Term++
	return d
}

// MayHold returns why a host must not become the holder; "" it may.
func (d Disk) MayHold(host string) string {
	switch {
	case !slices.Contains(d.Hosts, host):
		return host + " does not have the disk"
	case d.Term != 0 && !slices.Contains(d.Current, host) && d.Accepted != host:
		return "the disk of " + host + " lacks commits that were acknowledged"
	}
	return ""
}

// Give makes a host the holder. From this entry on the former one is not allowed to go on alone. Its disk stays in
// Current until the new one writes alone, so that it can take over again where the new one cannot.
func (d Disk) Give(host string) (Disk, error) {
	if why := d.MayHold(host); why != "" {
		return d, fmt.Errorf("%s cannot hold it: %s", host, why)
	}
	if d.Term == 0 {
		d.Current = []string{host} // of the others nobody knows anything yet
	}
	d.Holder = host
	d.Term++
	return d.Withdraw(), nil
}

// Accept lets a host take over although its disk lacks commits.
func (d Disk) Accept(host string) (Disk, error) {
	switch {
	case !slices.Contains(d.Hosts, host):
		return d, fmt.Errorf("%s does not have the disk", host)
	case slices.Contains(d.Current, host):
		return d, fmt.Errorf("the disk of %s has every acknowledged commit: it takes over without an order", host)
	}
	d.Accepted, d.Standby = host, ""
	return d, nil
}

// Withdraw takes an operator's order back, unless its host holds the disk by now.
func (d Disk) Withdraw() Disk {
	d.Standby = ""
	if d.Accepted != d.Holder {
		d.Accepted = ""
	}
	return d
}

// Rely records that writes go to one disk only: that of the holder when it goes on without the other host, or the other one when
// the holder's has failed. The change counts also where it changes no name: it makes void what was seen before.
func (d Disk) Rely(holder string, term uint64, on string, epoch uint64) (Disk, error) {
	if err := d.holds(holder, term); err != nil {
		return d, err
	}
	if !slices.Contains(d.Current, on) && d.Accepted != on {
		return d, fmt.Errorf("the disk of %s lacks commits that were acknowledged", on)
	}
	d.Current, d.Since, d.Accepted = []string{on}, epoch, ""
	return d, nil
}

// Rejoin records that both disks, that of the holder and that of peer, have everything again and get every write before it is
// acknowledged. The holder says so, by a look that it began when it had applied epoch seen.
func (d Disk) Rejoin(host string, term uint64, peer string, seen uint64) (Disk, error) {
	if err := d.holds(host, term); err != nil {
		return d, err
	}
	switch {
	case !slices.Contains(d.Hosts, peer):
		return d, fmt.Errorf("%s does not have the disk", peer)
	case seen < d.Since:
		return d, fmt.Errorf("writes have gone to fewer disks since they were seen to be the same")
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

func (d Disk) holds(host string, term uint64) error {
	if d.Holder != host || d.Term != term {
		return fmt.Errorf("%s does not hold the disk in term %d: %s does, in term %d", host, term, d.Holder, d.Term)
	}
	return nil
}

// Split reports whether both hosts have written what the other one lacks. a and b are the generations of their data, the newest
// first: neither has the other's newest among its own. Without them nobody knows.
func Split(a, b []uint64) bool {
	return len(a) > 0 && len(b) > 0 && !slices.Contains(a, b[0]) && !slices.Contains(b, a[0])
}
