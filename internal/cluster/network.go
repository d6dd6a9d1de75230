package cluster

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// MemberLink is the state of the link from the reporting member to one address of another member.
type MemberLink struct {
	To      string        `json:"to"`
	Address string        `json:"address"`
	State   string        `json:"state"`         // LinkUp, LinkDown or LinkUnused
	For     time.Duration `json:"for,omitempty"` // how long the link has been down
	Why     string        `json:"why,omitempty"` // why the link is down; a fixed phrase, never an error message
}

// The states of a MemberLink.
const (
	LinkUp   = "up"
	LinkDown = "down"
	// LinkUnused means that the address is on a network that the reporting member is not connected to.
	LinkUnused = "unused"
)

// InterfaceFault describes a network interface that has no carrier, or whose gateways do not respond.
type InterfaceFault struct {
	Interface string `json:"interface"`
	// Gateways lists the hosts in vip.check that do not respond. It is empty if the carrier is missing.
	Gateways string        `json:"gateways,omitempty"`
	For      time.Duration `json:"for"`
}

// NetworkProblemAfter is how long a fault of a link or an interface must last to be a problem.
const NetworkProblemAfter = 3 * time.Second

// NetworkProblems returns the problems with the links and interfaces of the members. It ignores the links to a
// member without a report, because the loss of a whole member is a problem of its own.
func (all Reports) NetworkProblems() (problems []Problem) {
	for _, member := range slices.Sorted(maps.Keys(all)) {
		r := all[member]
		add := func(kind ProblemKind, detail string, lasted time.Duration) {
			if lasted < NetworkProblemAfter {
				return
			}
			p := Problem{Kind: kind, Member: member, Detail: detail, Since: r.At.Add(-lasted).Round(time.Second)}
			if i := slices.IndexFunc(problems, p.Same); i < 0 {
				problems = append(problems, p)
			} else {
				problems[i].Detail += ", " + detail
			}
		}
		for _, f := range r.Interfaces {
			if f.Gateways == "" {
				add(ProblemNoCarrier, f.Interface, f.For)
			} else {
				add(ProblemGatewayUnreachable, f.Gateways+" on "+f.Interface, f.For)
			}
		}
		for _, l := range r.MemberLinks {
			// A member that has just started may not have been checked again yet.
			if l.State == LinkDown && all[l.To].Up >= NetworkProblemAfter {
				add(ProblemLinkDown, fmt.Sprintf("%s at %s (%s)", l.To, l.Address, l.Why), l.For)
			}
		}
	}
	return problems
}
