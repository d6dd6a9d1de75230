package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// These keys of pgproxy.yaml admit clients and readers of the status port from other networks than those of the members.
const (
	ClientNetworks = "auth.networks"
	StatusNetworks = "metrics.networks"
)

// AccessKeys lists both keys. Releases before 1.6.0 lack them, and admit every address.
var AccessKeys = []string{ClientNetworks, StatusNetworks}

// Everywhere is the shared value of AccessKeys with which an upgrade keeps the access of an earlier release.
const Everywhere = "[all]"

// MaxNetworks limits the networks of one member in State.Networks.
const MaxNetworks = 256

// OpenKeys returns those of AccessKeys that have the value Everywhere. s may be nil.
func (s *Shared) OpenKeys() []string {
	_, values := s.Current()
	return slices.DeleteFunc(slices.Clone(AccessKeys), func(key string) bool { return values[key] != Everywhere })
}

// HasNetworks reports whether the state records exactly these networks for a member.
func (s *State) HasNetworks(member string, networks []netip.Prefix) bool {
	recorded, ok := s.Networks[member]
	return ok && slices.Equal(recorded, networks)
}

// setNetworks replaces the networks of a member, and forgets those of the removed hosts.
func (e *edit) setNetworks(c Command) error {
	switch {
	case c.Member == "":
		return errors.New("the command names no member")
	case len(c.Networks) > MaxNetworks:
		return fmt.Errorf("%s has more than %d networks", c.Member, MaxNetworks)
	case e.HasNetworks(c.Member, c.Networks):
		return nil
	}
	next := make(map[string][]netip.Prefix)
	maps.Copy(next, e.Networks)
	maps.DeleteFunc(next, func(member string, _ []netip.Prefix) bool { return e.Host(member).Removed })
	next[c.Member] = append([]netip.Prefix(nil), c.Networks...) // Decoding a snapshot yields nil for an empty list.
	e.Networks, e.changed = next, true
	e.Epoch++ // There is no event, because the networks would only crowd out the others.
	return nil
}
