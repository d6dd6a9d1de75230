// Package site describes the installations that the chaos test builds, and draws them with their faults from a seed.
// It does no I/O.
package site

import (
	"fmt"
	"slices"
	"strings"
)

// Site is a kind of installation. It has one value for each property.
type Site [properties]string

// These are the properties, as indexes of a Site.
const (
	Hosts = iota
	Synchronous
	Priorities
	Networks
	Files
	Difference
	Subscriber
	Reads
	DataCenters
	properties
)

// values lists the values of each property, beginning with the default. No value occurs twice.
var values = [properties][]string{
	Hosts:       {"three", "five", "witness", "wait", "primary_continues", "fence"},
	Synchronous: {"on", "auto", "strict", "off"},
	Priorities:  {"equal", "preferred", "excluded"},
	Networks:    {"one-network", "three-networks"},
	Files:       {"full-files", "own-files"},
	Difference:  {"same", "lease-differs", "mode-differs", "two_hosts-differs"},
	Subscriber:  {"no-subscriber", "subscriber-17", "subscriber-18"},
	Reads:       {"plain-reads", "prepared-reads"},
	DataCenters: {"one-site", "two-sites", "three-sites"},
}

// Parse is the inverse of String. It accepts the values in any order, and omitted properties have their defaults.
func Parse(name string) (s Site, err error) {
	for p := range s {
		s[p] = values[p][0]
	}
	for value := range strings.SplitSeq(name, "/") {
		p := slices.IndexFunc(values[:], func(all []string) bool { return slices.Contains(all, value) })
		if p < 0 {
			return s, fmt.Errorf("installation %s: %q is not one of %v", name, value, values)
		}
		s[p] = value
	}
	if why := s.contradiction(); why != "" {
		return s, fmt.Errorf("installation %s: %s", name, why)
	}
	return s, nil
}

// String returns the values, without "no-subscriber", "plain-reads" and "one-site". The result also seeds the faults of
// the installation.
func (s Site) String() string {
	omitted := []string{values[Subscriber][0], values[Reads][0], values[DataCenters][0]}
	return strings.Join(slices.DeleteFunc(s[:], func(v string) bool { return slices.Contains(omitted, v) }), "/")
}

// SubscriberVersion returns the major version of PostgreSQL on a site with a subscriber, or 0 if it has none.
func (s Site) SubscriberVersion() int {
	return map[string]int{"subscriber-17": 17, "subscriber-18": 18}[s[Subscriber]]
}

// contradiction returns the reason why the values cannot be combined, or "" if they can.
func (s Site) contradiction() string {
	switch {
	case s[Difference] == "two_hosts-differs" && !s.TwoMembers():
		return "watchdog.two_hosts applies only to two members"
	case s[Difference] == "mode-differs" && s.TwoMembers() && s[Hosts] != "wait":
		return "pgproxy ignores watchdog.two_hosts in external mode"
	case s[Priorities] == "excluded" && s.Servers() == 2 && s[Synchronous] != "off":
		return "the only standby is excluded, so it cannot be synchronous"
	case s.HasSites() && (s.TwoMembers() || s[Difference] == "mode-differs"):
		return "sites need three members and managed mode"
	case s.HasSites() && s[Networks] == "three-networks":
		return "the rig has only one network between sites"
	case s[DataCenters] == "two-sites" && s[Hosts] == "three" && s[Priorities] == "excluded" && s[Synchronous] != "off":
		return "the only standby at the other site is excluded, so it cannot be synchronous"
	}
	return ""
}

// Servers returns the number of hosts with a server.
func (s Site) Servers() int {
	switch s[Hosts] {
	case "three":
		return 3
	case "five":
		return 5
	}
	return 2
}

// TwoMembers reports whether there are two hosts and no witness. s[Hosts] is then the value of watchdog.two_hosts.
func (s Site) TwoMembers() bool { return s.Servers() == 2 && s[Hosts] != "witness" }

// HasSites reports whether the hosts stand in several data centers, which pgproxy calls sites.
func (s Site) HasSites() bool { return s[DataCenters] != values[DataCenters][0] }

// HostsBySite returns the names of the hosts in each data center, or nil if there is only one.
func (s Site) HostsBySite() [][]string {
	return map[[2]string][][]string{
		{"two-sites", "three"}:     {{"h1", "h2"}, {"h3"}},
		{"two-sites", "five"}:      {{"h1", "h2", "h3"}, {"h4", "h5"}},
		{"two-sites", "witness"}:   {{"h1", "w1"}, {"h2"}},
		{"three-sites", "three"}:   {{"h1"}, {"h2"}, {"h3"}},
		{"three-sites", "five"}:    {{"h1", "h2"}, {"h3", "h4"}, {"h5"}},
		{"three-sites", "witness"}: {{"h1"}, {"h2"}, {"w1"}},
	}[[2]string{s[DataCenters], s[Hosts]}]
}

// Priority returns the values of failover_priority that differ from the default, by host name.
func (s Site) Priority() map[string]int {
	last := fmt.Sprint("h", s.Servers())
	return map[string]map[string]int{"preferred": {last: 5}, "excluded": {last: 0}}[s[Priorities]]
}
