package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// HostDifference lists the time zones and text search files in which a standby's host differs from the primary's. Unlike
// a collation, they have no version in the catalog, so only a comparison of two hosts reveals a difference. It is
// immutable. A nil *HostDifference means that the hosts agree.
type HostDifference struct {
	Zones        map[string]HostItem // time zones and their abbreviations, by name in lower case
	Dictionaries []HostItem
	// ZoneLost is true if one of the hosts lacks a zone that is InUse. A login there gets the server's zone instead.
	ZoneLost bool
}

// HostItem is a time zone, an abbreviation or a file that differs between two hosts.
type HostItem struct {
	Kind HostItemKind
	Name string
	// InUse is true for a file, and for the zone of a server, a database or a role. Writes may depend on such an item.
	InUse                      bool
	StandbyLacks, PrimaryLacks bool
}

// HostItemKind is the noun for a HostItem.
type HostItemKind string

// These are the kinds of HostItem.
const (
	ItemZone         HostItemKind = "time zone"
	ItemAbbreviation HostItemKind = "time zone abbreviation"
	ItemDictionary   HostItemKind = "text search file"
)

// FileMissing stands in Local.Dictionaries for the checksum of a file that does not exist.
const FileMissing = "missing"

// Subject names the item.
func (i HostItem) Subject() string { return fmt.Sprintf("the %s %s", i.Kind, i.Name) }

// String names the item and its state on the standby's host.
func (i HostItem) String() string {
	switch {
	case i.StandbyLacks:
		return i.Subject() + " is missing"
	case i.PrimaryLacks:
		return i.Subject() + " is missing on the primary"
	case i.Kind == ItemZone:
		return i.Subject() + " has other rules than on the primary"
	}
	return i.Subject() + " is not the same as on the primary"
}

// Items returns all differences, beginning with those that are in use.
func (d *HostDifference) Items() []HostItem {
	if d == nil {
		return nil
	}
	all := slices.AppendSeq(slices.Clone(d.Dictionaries), maps.Values(d.Zones))
	rank := map[bool]int{false: 1}
	slices.SortFunc(all, func(a, b HostItem) int {
		return cmp.Or(rank[a.InUse]-rank[b.InUse], cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// Mismatches returns the items that would change stored data if the standby became the primary. It leaves out a
// missing file, which Local.Unmet has.
func (d *HostDifference) Mismatches() []HostItem {
	return slices.DeleteFunc(d.Items(), func(i HostItem) bool {
		return !i.InUse || i.PrimaryLacks || i.StandbyLacks && i.Kind == ItemDictionary
	})
}

// DescribeItems describes the first few items.
func DescribeItems(all []HostItem) string {
	const most = 3
	var texts []string
	for _, i := range all[:min(len(all), most)] {
		texts = append(texts, i.String())
	}
	if len(all) > most {
		texts = append(texts, fmt.Sprintf("and %d more", len(all)-most))
	}
	return strings.Join(texts, "; ")
}

// Exclusion says which reads a standby does not get because its results could differ from the primary's, and why. It returns
// "" if there are none.
func (o *Observation) Exclusion() string {
	switch {
	case o.Incompatible != "":
		return "serves no reads: " + o.Incompatible
	case o.Host != nil:
		return "serves no reads that may use what differs on its host: " + DescribeItems(o.Host.Items())
	}
	return ""
}

// HostMismatches returns the highest number of HostDifference.Mismatches that a member reports for a backend.
func (all Reports) HostMismatches(backend string) (n int) {
	for _, r := range all {
		for i := range r.Probes {
			if r.Probes[i].Backend == backend {
				n = max(n, r.Probes[i].HostMismatches)
			}
		}
	}
	return n
}
