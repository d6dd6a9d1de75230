package auth

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// ListedNetworks is the key of pgproxy.yaml that admits further networks. In the address field of a rule, it stands for them.
const ListedNetworks = "auth.networks"

// unlistedHint is the hint for a client that lacks only an entry in ListedNetworks.
const unlistedHint = "The client's address is in no network that pgproxy admits. The pgproxy log has the command that adds it to " + ListedNetworks + "."

// Listed is the value of ListedNetworks.
type Listed struct {
	Networks []netip.Prefix
	// OfEntry is true if an entry of clusters sets the key, so that a shared value would not apply.
	OfEntry bool
}

// WithListed returns a copy of h in which ListedNetworks has the given value.
func (h *HBA) WithListed(l Listed) *HBA {
	next := *h
	next.listed = l
	return &next
}

// UsesListed reports whether any line has the address ListedNetworks.
func (h *HBA) UsesListed() bool {
	return slices.ContainsFunc(h.entries, func(e entry) bool { return e.address.kind == addressListed })
}

// lacksListing reports whether one of the lines would admit the client if its address were in ListedNetworks.
func (v *hbaLookup) lacksListing(lines []entry) bool {
	return slices.ContainsFunc(lines, func(e entry) bool {
		// A client whose role is unknown at the moment is rejected all the same, and gets no advice.
		return e.address.kind == addressListed && e.rule.Method != MethodReject && e.transport.matches(v.conn) && v.current.Known && v.matchNames(&e)
	})
}

// advice says how to add an address.
func (l Listed) advice(addr netip.Addr) string {
	if l.OfEntry {
		return fmt.Sprintf("to admit it, add %s to %s in this cluster's entry of clusters, and run pgproxy reload", addr, ListedNetworks)
	}
	return "to admit it, run " + AddCommand(ListedNetworks, l.Networks, netip.PrefixFrom(addr, addr.BitLen()))
}

// AddCommand returns the command that adds networks to the list in a key. It repeats the current ones, because pgproxy
// config set replaces a list as a whole.
func AddCommand(key string, current []netip.Prefix, added ...netip.Prefix) string {
	var items []string
	for _, n := range slices.Concat(current, added) {
		items = append(items, n.String())
	}
	return "pgproxy config set '" + key + "=[" + strings.Join(items, ", ") + "]'"
}
