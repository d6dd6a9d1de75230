package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/diskowner"
)

// DiskChange is what the host that holds a disk says of the copies.
type DiskChange struct {
	Term uint64 `json:"term"`           // of the holder that says so
	On   string `json:"on,omitempty"`   // the only backend whose disk gets what is written; "" both do
	Seen uint64 `json:"seen,omitempty"` // the epoch that was applied when the disks were seen to be the same
}

// LocalDisk is what one host sees of a disk that it has together with another one.
type LocalDisk struct {
	Resource  string  `json:"resource"`            // its name in DRBD's configuration
	State     string  `json:"state"`               // of this host's copy, in DRBD's words; "" not known
	Connected bool    `json:"connected,omitempty"` // with the other host
	Synced    float64 `json:"synced,omitempty"`    // per cent, while one copy is made from the other
	// Generations of the data, the newest first, and how many bytes the other host lacks. Not while they are connected, nor
	// always before that.
	Generations []uint64 `json:"generations,omitempty"`
	Ahead       uint64   `json:"ahead,omitempty"`
	Trouble     string   `json:"trouble,omitempty"` // what needs somebody's attention; "" nothing
}

// String says how the copy of a host that waits stands.
func (d *LocalDisk) String() string {
	switch {
	case d.State == "":
		return "unknown"
	case !d.Connected:
		return "not connected"
	case d.State == "UpToDate":
		return "up to date"
	case d.State == "Inconsistent":
		return fmt.Sprintf("syncing %.0f %%", d.Synced)
	}
	return strings.ToLower(d.State) // outdated, diskless
}

// OnDisk reports whether a backend has its data directory on a disk that another one has, too.
func (s *State) OnDisk(backend string) bool {
	return s.Disk != nil && slices.Contains(s.Disk.Hosts, backend)
}

// Holding returns the term in which the primary holds a disk that two hosts have; 0: it has its disk to itself.
func (s *State) Holding() uint64 {
	if !s.OnDisk(s.Primary) {
		return 0
	}
	return s.Disk.Term
}

// Passive reports whether a backend has no server, because the other host holds the disk, or that is set aside.
func (s *State) Passive(backend string) bool {
	return s.OnDisk(backend) && (s.Disk.Aside() || s.Disk.Holder != "" && s.Disk.Holder != backend)
}

// WhyPassive says why a backend is Passive.
func (s *State) WhyPassive() string {
	if s.Disk.Aside() {
		return "a standby has taken its place"
	}
	return s.Disk.Holder + " holds the disk"
}

// Shares reports whether two backends are one server on two hosts.
func (s *State) Shares(a, b string) bool { return a != b && s.OnDisk(a) && s.OnDisk(b) }

// disksBehind returns a problem for each host that cannot take over, because its disk lacks commits.
func (s *State) disksBehind() (all []Problem) {
	if s.Disk == nil || s.Disk.Holder == "" {
		return nil
	}
	for _, host := range s.Disk.Hosts {
		if slices.Contains(s.Disk.Current, host) {
			continue
		}
		p := Problem{Kind: ProblemDiskBehind, Backend: host}
		for _, e := range slices.Backward(s.Events) {
			if e.Kind == EventDiskBehind && e.Backend == host {
				p.Since = e.At
				break
			}
		}
		all = append(all, p)
	}
	return all
}

// disksAside returns a problem for each host that has what the server had when a standby took its place.
func (s *State) disksAside() (all []Problem) {
	if s.Disk == nil || !s.Disk.Aside() || s.Operation != nil && s.OnDisk(s.Operation.Old) {
		return nil
	}
	var since time.Time
	for _, c := range s.Changes {
		if s.OnDisk(c.From) {
			since = c.At
		}
	}
	for _, host := range s.Disk.Current {
		all = append(all, Problem{Kind: ProblemDiskAside, Backend: host, Since: since})
	}
	return all
}

// configureDisk brings the record in line with the backends, which were old before.
func (e *edit) configureDisk(old []Backend) {
	var hosts []string
	for i := range e.Backends {
		if e.Backends[i].Storage != "" {
			hosts = append(hosts, e.Backends[i].Name)
		}
	}
	slices.Sort(hosts) // their order in the file says nothing
	switch {
	case len(hosts) == 0:
		e.Disk = nil
	case e.Disk == nil:
		e.Disk = &diskowner.Disk{Hosts: hosts}
	default:
		next := e.Disk.Rename(hosts, e.hostNames(old, hosts))
		e.Disk = &next
	}
	e.keepDisk()
}

// hostNames returns the new name of each host of the disk that stays. A host is known by its agent, and otherwise by its name.
func (e *edit) hostNames(old []Backend, hosts []string) map[string]string {
	names := make(map[string]string)
	var unknown []string
	for _, host := range hosts {
		agent := e.Backend(host).Agent
		if i := slices.IndexFunc(old, func(b Backend) bool { return b.Agent == agent && e.OnDisk(b.Name) }); i >= 0 {
			names[old[i].Name] = host
		} else {
			unknown = append(unknown, host)
		}
	}
	for _, host := range unknown {
		if e.OnDisk(host) && names[host] == "" {
			names[host] = host
		}
	}
	return names
}

// keepDisk makes the host where the server runs the first holder.
func (e *edit) keepDisk() {
	if first := e.LastPrimary(); e.OnDisk(first) && e.Disk.Holder == "" {
		if next, err := e.Disk.Give(first); err == nil {
			e.Disk = &next
		}
	}
}

// passDisk does what the promotion of b in the place of old means for the disk: a host becomes its holder, and a standby has it set
// aside.
func (e *edit) passDisk(old string, b *Backend) error {
	switch {
	case !e.OnDisk(old) && e.OnDisk(b.Name):
		return notOnDisk(b.Name, old)
	case !e.OnDisk(old):
		return nil
	case !e.OnDisk(b.Name) && e.Disk.Standby != b.Name:
		return onlyByOrder(b.Name, old)
	case !e.OnDisk(b.Name):
		next := e.Disk.SetAside()
		e.Disk = &next
		return nil
	}
	next, err := e.Disk.Give(b.Name)
	if err == nil {
		e.Disk = &next
	}
	return err
}

func onlyByOrder(standby, host string) error {
	return fmt.Errorf("%s has no copy of the disk of %s: it takes over only when that server is lost, by promote --accept-loss", standby, host)
}

func notOnDisk(host, primary string) error {
	return fmt.Errorf("the disk of %s lacks all that %s has written: docs/storage.md has the way back to it", host, primary)
}

// acceptDisk has a backend take the place of a server on two hosts although it may lack commits: the other host, or a standby.
func (e *edit) acceptDisk(b *Backend, c Command) (err error) {
	next := *e.Disk
	switch {
	case !e.OnDisk(e.LastPrimary()):
		return notOnDisk(b.Name, e.LastPrimary())
	case next.Standby == b.Name, next.Standby == "" && next.Accepted == b.Name:
		return nil
	case e.OnDisk(b.Name):
		if next, err = next.Accept(b.Name); err != nil {
			return err
		}
	case b.Agent == "":
		return fmt.Errorf("%s has no agent", b.Name)
	default:
		next = next.Withdraw() // the last order counts
		next.Standby = b.Name
	}
	e.Disk = &next
	e.addEvent(Event{Kind: EventLossAccepted, Backend: b.Name, Reason: c.Reason})
	return nil
}

// didWithout reports whether the next primary takes over by acceptDisk.
func (s *State) didWithout(next string) bool {
	for _, e := range slices.Backward(s.Events) {
		// An order before a primary, or before both disks had everything, says nothing.
		if e.Kind == EventPrimary || e.Kind == EventDiskCurrent || e.Kind == EventLossAccepted && e.Backend == next {
			return e.Kind == EventLossAccepted
		}
	}
	return false
}

// markStandbysAhead has the standbys copied again when the server goes on with a disk that lacks commits. They may have those, and on
// the same timeline: neither PostgreSQL nor pg_rewind would notice that the logs differ.
func (e *edit) markStandbysAhead(next *Backend) {
	if !e.Shares(e.LastPrimary(), next.Name) || !e.didWithout(next.Name) {
		return
	}
	for i := range e.Backends {
		if b := &e.Backends[i]; !e.OnDisk(b.Name) {
			e.toRebuild(b, "it may have log that the disk of "+next.Name+" lacks")
			if b.Recovery != nil { // its copy is of the other disk
				b.Recovery = &Recovery{ID: e.Epoch, InPlace: b.Recovery.InPlace}
			}
		}
	}
}

// disk records which copies have every acknowledged commit.
func (e *edit) disk(b *Backend, c Command) error {
	if !e.OnDisk(b.Name) || c.Disk == nil {
		return fmt.Errorf("%s has no disk together with another backend", b.Name)
	}
	peer := e.Disk.Other(b.Name)
	if peer == "" {
		return errors.New("the disk has one host")
	}
	var next diskowner.Disk
	var err error
	event := Event{Kind: EventDiskCurrent, Backend: peer, Reason: c.Reason}
	if c.Disk.On == "" {
		next, err = e.Disk.Rejoin(b.Name, c.Disk.Term, peer, c.Disk.Seen)
		if !slices.Contains(e.Disk.Current, b.Name) {
			event.Backend = b.Name
		}
	} else {
		next, err = e.Disk.Rely(b.Name, c.Disk.Term, c.Disk.On, e.Epoch+1)
		if event.Kind = EventDiskBehind; c.Disk.On == peer {
			event.Backend = b.Name
		}
	}
	if err != nil || len(next.Current) == len(e.Disk.Current) && next.Since == e.Disk.Since {
		return err
	}
	e.Disk = &next
	e.addEvent(event)
	return nil
}

const (
	// CrashWindow is the time within which a second crash moves a server to the other host of its disk.
	CrashWindow = time.Minute
	// CrashedTwice is part of the reason for such a move.
	CrashedTwice = "it has crashed twice within a minute"
	// crashMoveRest is how long after such a move crashes cause no other: their cause has probably moved with the server.
	crashMoveRest = time.Hour
)

// MovesAfterCrashes reports whether the primary would be moved to the other host of its disk if it crashed twice.
func (s *State) MovesAfterCrashes(now time.Time) bool {
	if s.Format < FourthRelease || s.FailoverOff || !s.OnDisk(s.Primary) {
		return false
	}
	other := s.Backend(s.Disk.Other(s.Primary))
	if other == nil || other.Status == StatusDetached || s.Disk.MayHold(other.Name) != "" {
		return false
	}
	last := s.LastChange()
	return last == nil || !strings.Contains(last.Reason, CrashedTwice) || now.Sub(last.At) >= crashMoveRest
}
