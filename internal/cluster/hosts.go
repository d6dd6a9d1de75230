package cluster

import (
	"errors"
	"fmt"
	"slices"
)

// These limits bound the size of State.Hosts.
const (
	maxHosts    = 64       // including the removed hosts, which are forgotten first
	maxHostSize = 64 << 10 // bytes in Host.Backends
)

// Host holds the part of a member's configuration file that the other members need if their files do not list
// that member.
type Host struct {
	Name           string `json:"name"`
	Address        string `json:"address,omitempty"`
	OtherAddresses string `json:"other_addresses,omitempty"` // separated by spaces
	Witness        bool   `json:"witness,omitempty"`
	// Backends is the list of backends in the member's file, in the file's syntax. Apply does not interpret
	// it, so a new key of a backend needs no new format level.
	Backends string `json:"backends,omitempty"`
	// Removed is true if an operator has removed the member. The members then ignore it and its backend, even
	// if their files list them.
	Removed bool `json:"removed,omitempty"`
}

// Host returns the entry of a member in Hosts, or the zero Host if there is none.
func (s *State) Host(member string) Host {
	if i := slices.IndexFunc(s.Hosts, func(h Host) bool { return h.Name == member }); i >= 0 {
		return s.Hosts[i]
	}
	return Host{}
}

// PublishesHosts reports whether the members publish their hosts. They begin when the first of them cannot rely
// on its file to list all members, and never stop.
func (s *State) PublishesHosts() bool { return len(s.Hosts) > 0 }

// setHost replaces the entry of a host and moves it to the front. A removed host cannot publish itself again,
// unless Command.Renew shows that an operator has added it.
func (e *edit) setHost(c Command) error {
	if c.Host == nil || c.Host.Name == "" {
		return errors.New("the command names no member")
	}
	h, old := *c.Host, e.Host(c.Host.Name)
	last := e.Backend(e.LastPrimary())
	switch {
	case h == old:
		return nil
	case len(h.Backends) > maxHostSize:
		return fmt.Errorf("the backends of %s take more than %d bytes", h.Name, maxHostSize)
	case old.Removed && !c.Renew:
		return fmt.Errorf("%s was removed from the cluster", h.Name)
	case h.Removed && last != nil && last.Agent == h.Name:
		return fmt.Errorf("%s is the host of the primary; promote another server first", h.Name)
	}
	others := slices.DeleteFunc(slices.Clone(e.Hosts), func(o Host) bool { return o.Name == h.Name })
	for i := len(others) - 1; i >= 0 && len(others) >= maxHosts; i-- {
		if others[i].Removed {
			others = slices.Delete(others, i, i+1)
		}
	}
	if len(others) >= maxHosts {
		return fmt.Errorf("the cluster already has %d hosts", maxHosts)
	}
	kind := EventHostPublished
	if h.Removed {
		kind = EventHostRemoved
	}
	e.addEvent(Event{Kind: kind, Backend: h.Name, Reason: c.Reason, Cause: c.Cause})
	e.Hosts, e.HostsEpoch = slices.Insert(others, 0, h), e.Epoch
	return nil
}
