package takeover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Data is what a member without a majority tells the others about its cluster state and its server. An earlier
// release sends the zero value.
type Data struct {
	// Epoch and Primary come from the last cluster state that the member knows.
	Epoch    uint64             `json:"epoch,omitempty"`
	Primary  string             `json:"primary,omitempty"`
	Timeline uint32             `json:"timeline,omitempty"` // the highest timeline in that state or on the server
	Stopped  bool               `json:"stopped,omitempty"`  // the server is not running, so its WAL does not grow
	Unfit    bool               `json:"unfit,omitempty"`    // the member or its server could not take over
	WAL      *cluster.WALExtent `json:"wal,omitempty"`      // see cluster.Local.WAL
	Replaced bool               `json:"replaced,omitempty"` // the server is a stopped primary of an earlier timeline than that state's
}

// Survivor describes the host of another member that is known to be on.
type Survivor struct {
	Running bool // pgproxy responds there
	// Data is from the member's last response, provided that the host has been reachable ever since.
	Data
}

// Data returns the description of this member for the others.
func (s Situation) Data() Data {
	d := Data{Epoch: s.State.Epoch, Primary: s.State.LastPrimary(), Timeline: s.State.Timeline, Unfit: s.DiskFailed || s.State.Epoch == 0}
	if l := s.Local; l != nil {
		d.Timeline, d.Stopped = max(d.Timeline, l.Timeline), l.Server == cluster.ServerStopped
		d.Replaced = d.Stopped && l.WasPrimary && l.Timeline != 0 && l.Timeline < s.State.Timeline && !s.hasPrimary() && s.State.Operation == nil
		d.Unfit = d.Unfit || l.Marker || l.Server == cluster.ServerMissing && l.Disk == nil
		if !l.Marker && l.WAL != nil && l.WAL.SystemID == s.State.SystemID {
			d.WAL = l.WAL
		}
	}
	return d
}

// newest returns the Data with the newest cluster state. This member may have missed a failover.
func (s Situation) newest() Data {
	newest := s.Data()
	for _, other := range s.Survivors {
		if other.Epoch > newest.Epoch {
			newest = other.Data
		}
	}
	return newest
}

// survivor returns what is known about the host of b, whose last probe is o, and whether that host is on.
func (s Situation) survivor(b cluster.Backend, o cluster.Observation) (Survivor, bool) {
	if b.Agent == s.Member {
		return Survivor{Running: true, Data: s.Data()}, true
	}
	host, on := s.Survivors[b.Agent]
	return host, on || o.Alive || o.Refused
}

// reached returns the timeline and the position that a server is known to have reached.
func reached(o cluster.Observation, files *cluster.WALExtent) (end cluster.Observation) {
	if files != nil {
		end.Timeline, end.LSN = files.Timeline, files.Low
	}
	if o.Ready && compareWAL(o, end) > 0 {
		return o
	}
	return end
}

// BestHost returns the member on whose host a takeover would lose the least, or "" if no host with a usable server is
// known to be on. seen has the last probe of each backend. The result is only advice, because the takeover compares again.
func (s Situation) BestHost(seen map[string]cluster.Observation) (member string) {
	newest := s.newest()
	var best []uint64
	for _, b := range s.State.Backends {
		o := seen[b.Name]
		host, on := s.survivor(b, o)
		if !on || b.Agent == "" || host.Unfit || b.Rebuild || b.Status == cluster.StatusRecovering || o.Ready && o.SystemID != s.State.SystemID {
			continue
		}
		end, last := reached(o, host.WAL), b.Name == newest.Primary
		hasDisk := s.State.Shares(newest.Primary, b.Name) && s.State.Disk.MayHold(b.Name) == ""
		if last || hasDisk {
			end.Timeline = max(end.Timeline, newest.Timeline)
		}
		rank := []uint64{
			uint64(end.Timeline), bit(last || o.Role == cluster.RolePrimary), bit(hasDisk), uint64(end.LSN),
			bit(host.Running), bit(slices.Contains(s.State.Sync.Standbys, b.Name)), bit(b.Preference.Promotable()),
		}
		if slices.Compare(rank, best) > 0 {
			member, best = b.Agent, rank
		}
	}
	return member
}

func bit(set bool) uint64 {
	if set {
		return 1
	}
	return 0
}

// CompareStopped complements Compare for the servers that do not respond although their hosts are on (S10). standbys
// lists the stopped members whose standbys are not ahead. ahead lists the servers that may have WAL which this member's
// server lacks, and refusal says what to do about each.
func (s Situation) CompareStopped(seen map[string]cluster.Observation) (standbys, ahead []string, refusal string) {
	own := s.State.BackendOf(s.Member)
	if own == nil || own.Name != s.State.Primary && seen[s.State.Primary].Role == cluster.RolePrimary {
		return nil, nil, "" // the takeover promotes no server
	}
	var reasons []string
	for _, b := range s.State.Backends {
		host, on := s.survivor(b, seen[b.Name])
		if !on || b.Name == own.Name || b.Rebuild || seen[b.Name].Alive {
			continue
		}
		if why := s.whyStoppedCounts(own.Name, seen[own.Name], b, host); why != "" {
			ahead, reasons = append(ahead, b.Name), append(reasons, why)
		} else if host.WAL != nil && !host.Running {
			standbys = append(standbys, b.Agent)
		}
	}
	return standbys, ahead, strings.Join(reasons, "; ")
}

// whyStoppedCounts returns the reason why the stopped server b may have WAL that the server own lacks, or "".
func (s Situation) whyStoppedCounts(own string, probe cluster.Observation, b cluster.Backend, host Survivor) string {
	last, mine, theirs := s.newest().Primary, reached(probe, s.Data().WAL), host.WAL
	start := "if it has standby.signal, run pgproxy server start on " + b.Agent + " and repeat the command, and otherwise start pgproxy there and ask status again"
	move := "start pgproxy on " + b.Agent + " and take over there"
	if b.Agent == "" || host.Unfit {
		start = "start that server and repeat the command"
		move = start
	}
	switch {
	case b.Name == last:
		return fmt.Sprintf("%s was the last primary and its host is on, but its WAL cannot be read; %s", b.Name, move)
	case s.State.Shares(own, b.Name):
		return "" // DRBD compares the two disks
	case s.State.OnDisk(b.Name):
		start = move
	case host.Replaced && (own == last || mine.Timeline >= host.Timeline),
		host.Stopped && theirs == nil && !host.Unfit && host.Timeline < s.State.Timeline && (own == last || host.Timeline < mine.Timeline):
		return "" // a failover has replaced that primary
	}
	if !host.Stopped || theirs == nil {
		return fmt.Sprintf("the host of %s is on, but its WAL cannot be read, because the server does not respond; %s", b.Name, start)
	}
	if own == last {
		// A standby can be ahead of its primary only if the primary has lost WAL, so the upper bound is sufficient.
		l := cmp.Or(s.Local, new(cluster.Local))
		mine.Timeline, mine.LSN = max(mine.Timeline, s.State.Timeline), max(mine.LSN, l.End, l.WALLimit, cmp.Or(l.WAL, new(cluster.WALExtent)).High)
		if move != start && theirs.Timeline <= s.State.Timeline {
			move += " with --accept-loss --ignore-stopped, because " + own + " has lost WAL"
		}
	}
	switch {
	case theirs.Timeline > max(mine.Timeline, s.State.Timeline):
		return fmt.Sprintf("%s is stopped, and has WAL of timeline %d, which %s lacks; %s", b.Name, theirs.Timeline, own, move)
	case own == last && (theirs.Timeline < mine.Timeline || theirs.Low <= mine.LSN), theirs.Timeline <= mine.Timeline && theirs.High <= mine.LSN:
		return ""
	case compareWAL(cluster.Observation{Timeline: theirs.Timeline, LSN: theirs.Low}, mine) > 0:
		return fmt.Sprintf("%s is stopped, and has more WAL than %s; %s", b.Name, own, move)
	}
	// The files do not show whether their last record is complete.
	return fmt.Sprintf("%s is stopped, and its WAL can be compared with that of %s only while both servers run; "+
		"run pgproxy server start on both hosts and repeat the command", b.Name, own)
}
