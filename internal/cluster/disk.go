package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// DiskChange reports which of the two DRBD disks receive writes. It is sent by the disk owner, which is the
// host that runs the server.
type DiskChange struct {
	// Term is the ownership term of the host that sends the report. The term increases with each change of
	// the disk owner.
	Term uint64 `json:"term"`
	On   string `json:"on,omitempty"` // the only backend whose disk receives writes; empty if both do
	// Seen is the epoch of the State that the owner had when it saw both disks in sync.
	Seen uint64 `json:"seen,omitempty"`
}

// LocalDisk is the state of the DRBD resource on one host.
type LocalDisk struct {
	Resource  string  `json:"resource"`            // name of the resource in DRBD's configuration
	State     string  `json:"state"`               // DRBD disk state on this host; empty if unknown
	Connected bool    `json:"connected,omitempty"` // DRBD is connected to the other host
	Synced    float64 `json:"synced,omitempty"`    // progress of a resynchronization, in percent
	// Generations are DRBD's data generation identifiers, newest first. Ahead is the number of bytes that the
	// other host lacks. Both are unset while the hosts are connected, and may also be unset before they
	// connect.
	Generations []uint64 `json:"generations,omitempty"`
	Ahead       uint64   `json:"ahead,omitempty"`
	Trouble     string   `json:"trouble,omitempty"` // error that needs an operator's attention; empty if there is none
	// Users names the processes that would keep the disk from being unmounted. It is set only during a switchover.
	Users string `json:"users,omitempty"`
}

// String describes the replication state of the disk on the DRBD host that does not run the server.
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
	return strings.ToLower(d.State) // for example "outdated" or "diskless"
}

// OnDisk reports whether a backend has its data directory on the DRBD disk.
func (s *State) OnDisk(backend string) bool {
	return s.Disk != nil && slices.Contains(s.Disk.Hosts, backend)
}

// Holding returns the DRBD disk's ownership term, a number that increases with each change of the owner. It
// returns 0 if the primary is not on the DRBD disk.
func (s *State) Holding() uint64 {
	if !s.OnDisk(s.Primary) {
		return 0
	}
	return s.Disk.Term
}

// Passive reports whether a backend is a DRBD host that must not run the server, because the other host owns
// the disk or a standby has replaced both hosts.
func (s *State) Passive(backend string) bool {
	if !s.OnDisk(backend) {
		return false
	}
	otherHostOwns := s.Disk.Holder != "" && s.Disk.Holder != backend
	return s.Disk.Aside() || otherHostOwns
}

// WhyPassive returns the reason why a DRBD host for which Passive is true must not run the server.
func (s *State) WhyPassive() string {
	if s.Disk.Aside() {
		return "a standby has replaced the server on the DRBD disk"
	}
	return s.Disk.Holder + " owns the DRBD disk"
}

// Shares reports whether a and b are the two hosts of the DRBD disk.
func (s *State) Shares(a, b string) bool { return a != b && s.OnDisk(a) && s.OnDisk(b) }

// disksBehind returns a problem for each DRBD host that cannot take over because its disk lacks commits.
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

// disksAside returns the problems to report after a streaming standby has replaced the server on the DRBD
// disk. There is one for each DRBD host whose disk was up to date at that time.
func (s *State) disksAside() (all []Problem) {
	stillReplacing := s.Operation != nil && s.OnDisk(s.Operation.Old)
	if s.Disk == nil || !s.Disk.Aside() || stillReplacing {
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

// configureDisk updates State.Disk after the backends have changed. old is the previous list of backends.
func (e *edit) configureDisk(old []Backend) {
	var hosts []string
	for i := range e.Backends {
		if e.Backends[i].Storage != "" {
			hosts = append(hosts, e.Backends[i].Name)
		}
	}
	slices.Sort(hosts) // the order in the configuration file is irrelevant
	switch {
	case len(hosts) == 0:
		e.Disk = nil
	case e.Disk == nil:
		e.Disk = &diskowner.Disk{Hosts: hosts}
	default:
		next := e.Disk.Rename(hosts, e.hostNames(old, hosts))
		e.Disk = &next
	}
	e.initDiskOwner()
}

// hostNames maps the old name of each remaining DRBD host to its new name. It matches hosts by their agent,
// and otherwise by their name.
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

// initDiskOwner makes the host of the last primary the disk owner if the disk has no owner.
func (e *edit) initDiskOwner() {
	if first := e.LastPrimary(); e.OnDisk(first) && e.Disk.Holder == "" {
		if next, err := e.Disk.Give(first); err == nil {
			e.Disk = &next
		}
	}
}

// transferDisk updates State.Disk for the promotion of b in place of old. If b is a DRBD host, it becomes the
// disk owner. If b is a streaming standby, the disk is left without an owner.
func (e *edit) transferDisk(old string, b *Backend) error {
	switch {
	case !e.OnDisk(old) && e.OnDisk(b.Name):
		return errDiskOutdated(b.Name, old)
	case !e.OnDisk(old):
		return nil
	case !e.OnDisk(b.Name) && e.Disk.Standby != b.Name:
		return errStandbyNeedsAcceptLoss(b.Name, old)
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

func errStandbyNeedsAcceptLoss(standby, host string) error {
	return fmt.Errorf("%s has no copy of the disk of %s, so it can take over only after that server is lost, with promote --accept-loss", standby, host)
}

func errDiskOutdated(host, primary string) error {
	return fmt.Errorf("the DRBD disk of %s has none of the writes of %s; see docs/drbd.md to move back to it", host, primary)
}

// acceptDiskLoss allows b to replace the server on the DRBD disk even though b may lack commits. b is either
// the other DRBD host or a streaming standby.
func (e *edit) acceptDiskLoss(b *Backend, c Command) (err error) {
	next := *e.Disk
	switch {
	case !e.OnDisk(e.LastPrimary()):
		return errDiskOutdated(b.Name, e.LastPrimary())
	case next.Standby == b.Name, next.Standby == "" && next.Accepted == b.Name:
		return nil
	case e.OnDisk(b.Name):
		if next, err = next.Accept(b.Name); err != nil {
			return err
		}
	case b.Agent == "":
		return fmt.Errorf("%s has no agent", b.Name)
	default:
		// The operator's latest promote --accept-loss replaces an earlier one.
		next = next.Withdraw()
		next.Standby = b.Name
	}
	e.Disk = &next
	e.addEvent(Event{Kind: EventLossAccepted, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}

// lossAccepted reports whether an operator has allowed next to take over with promote --accept-loss.
func (s *State) lossAccepted(next string) bool {
	for _, e := range slices.Backward(s.Events) {
		// An operator's acceptance no longer counts if the primary has changed since then, or if both disks
		// have been in sync again.
		if e.Kind == EventPrimary || e.Kind == EventDiskCurrent {
			return false
		}
		if e.Kind == EventLossAccepted && e.Backend == next {
			return true
		}
	}
	return false
}

// markStandbysAhead marks all streaming standbys to be rebuilt if next, the new primary, is a DRBD host that
// an operator has let take over although its disk lacks commits. The standbys may have those commits on the
// same timeline, so neither PostgreSQL nor pg_rewind would notice that the WAL has diverged.
func (e *edit) markStandbysAhead(next *Backend) {
	if !e.Shares(e.LastPrimary(), next.Name) || !e.lossAccepted(next.Name) {
		return
	}
	for i := range e.Backends {
		if b := &e.Backends[i]; !e.OnDisk(b.Name) {
			e.setRebuild(b, Command{Reason: "it may have log that the disk of " + next.Name + " lacks"})
			// Restart a rebuild that is in progress, because its base backup came from the other disk.
			if b.Recovery != nil {
				b.Recovery = &Recovery{ID: e.Epoch, InPlace: b.Recovery.InPlace, FromPrimary: b.Recovery.FromPrimary}
			}
		}
	}
}

// recordDiskChange records which DRBD disks have every acknowledged commit.
func (e *edit) recordDiskChange(b *Backend, c Command) error {
	if !e.OnDisk(b.Name) || c.Disk == nil {
		return fmt.Errorf("%s does not share a DRBD disk with another backend", b.Name)
	}
	peer := e.Disk.Other(b.Name)
	if peer == "" {
		return errors.New("the DRBD disk has only one host")
	}
	var next diskowner.Disk
	var err error
	event := Event{Kind: EventDiskCurrent, Backend: peer, Reason: c.Reason, Cause: c.Cause}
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
	unchanged := len(next.Current) == len(e.Disk.Current) && next.Since == e.Disk.Since
	if err != nil || unchanged {
		return err
	}
	e.Disk = &next
	e.addEvent(event)
	return nil
}

const (
	// CrashWindow is the time within which a second crash moves a server to the other DRBD host.
	CrashWindow = time.Minute
	// crashMoveInterval is the minimum time between two moves to the other DRBD host that are caused by
	// crashes. If the crashes continue after a move, their cause has probably moved with the server.
	crashMoveInterval = time.Hour
)

// MovesAfterCrashes reports whether the primary would be moved to the other DRBD host if it crashed twice.
func (s *State) MovesAfterCrashes(now time.Time) bool {
	if s.Format < Release101 || s.FailoverOff || !s.OnDisk(s.Primary) {
		return false
	}
	other := s.Backend(s.Disk.Other(s.Primary))
	if other == nil || other.Status == StatusDetached || s.Disk.MayHold(other.Name) != "" {
		return false
	}
	last := s.LastChange()
	return last == nil || !cause.Of(last.Cause, last.Reason).Is(cause.CrashedTwice) || now.Sub(last.At) >= crashMoveInterval
}
