package founding

import (
	"fmt"
	"slices"
	"strings"
)

func because(a Action, format string, args ...any) Step {
	return Step{Action: a, Why: fmt.Sprintf(format, args...)}
}

// Next returns the step that follows a round.
func Next(v View) Step {
	if members := v.with(Member); len(members) > 0 {
		return v.join(members)
	}
	if stranded := v.with(Stranded); len(stranded) > 0 {
		return v.blocked("%s belongs to a cluster that cannot admit a host: %s\nIf that cluster has no majority, start its other members, "+
			"or see pgproxy takeover --help on a surviving host", stranded[0], v.Seen[stranded[0]].Error)
	}
	if wrong := v.with(WrongSecret); len(wrong) > 0 {
		return because(Refuse, "%s has another secret than this host\nGive all hosts the same file. If that host is a member, and the cluster's secret "+
			"was rotated or comes from pgproxy init, use a copy of its /etc/pgproxy/secret", wrong[0])
	}
	if v.Joining {
		return because(Wait, "this host has begun to join a cluster, but none of its members responds\nStart them. If that cluster is gone, run pgproxy leave --local")
	}
	return v.found()
}

// with returns the other hosts of the given kind, in the order of the list.
func (v View) with(k Kind) []string {
	return slices.DeleteFunc(slices.Clone(v.Hosts), func(h string) bool { return h == v.Own.Address || v.Seen[h].Kind != k })
}

func (v View) isWitness(host string) bool { return slices.Contains(v.Witnesses, host) }

func (v View) statement(host string) Statement {
	if host == v.Own.Address {
		return v.Own
	}
	return v.Seen[host].Statement
}

// blocked returns the step for a cluster that cannot admit this host. That is normal while it is being founded.
func (v View) blocked(format string, args ...any) Step {
	if v.Own.Promise != (Promise{}) {
		return because(Wait, format, args...)
	}
	return because(Blocked, format, args...)
}

// join returns the step for a host that has found members.
func (v View) join(members []string) Step {
	i := slices.IndexFunc(members, func(m string) bool { return !v.isWitness(m) })
	via := members[max(i, 0)]
	c, own := v.Seen[via].Cluster, Seat{Name: v.Own.Name, Lost: true}
	if i := slices.IndexFunc(c.Seats, func(s Seat) bool { return s.Address == v.Own.Address }); i >= 0 {
		own = c.Seats[i]
	}
	const promote = "\nIf no failover follows, see pgproxy status on a member, and choose a primary with pgproxy promote"
	switch {
	case v.Joining: // The seat may already be this host's own.
	case c.Primary == own.Name:
		return v.blocked("the cluster of %s still has its primary on %s, which this host would replace"+promote, via, own.Name)
	case c.Primary == "":
		return v.blocked("the cluster of %s has no primary"+promote, via)
	case !own.Lost:
		return v.blocked("the cluster of %s has a running member %s with this host's address", via, own.Name)
	case i < 0 && !v.isWitness(v.Own.Address):
		return v.blocked("of the cluster's members, only the witness %s responds", via)
	}
	return Step{Action: Join, Via: via, Name: own.Name}
}

// found returns the step for a candidate that has found no member.
func (v View) found() Step {
	own := v.Own.Promise
	if own != (Promise{}) && own.Founder != v.Own.Address {
		if !slices.Contains(v.Hosts, own.Founder) {
			return because(Refuse, "this host has promised to join the cluster of %s, which is not in the list\nUse the earlier list. "+
				"If that host has founded no cluster and never will, delete %s", own.Founder, PromiseFile)
		}
		if s := v.Seen[own.Founder]; s.Kind == Candidate && s.Statement.Promise != own {
			return Step{Action: Record}
		}
	}
	if s, stop := v.checkCandidates(); stop {
		return s
	}
	founder, err := v.founder()
	theirs := v.statement(founder).Promise
	switch {
	case own.Founder == v.Own.Address && founder != v.Own.Address:
		return Step{Action: Record}
	case err != nil:
		return because(Refuse, "%v", err)
	case own != (Promise{}) && own.Founder != founder:
		return because(Wait, "%s has not yet given up its founding", own.Founder)
	case own == (Promise{}) && founder == v.Own.Address:
		return Step{Action: Record, Promise: Promise{Founder: founder, ID: v.NewID}}
	case own == (Promise{}) && theirs.Founder == founder:
		return Step{Action: Record, Promise: theirs}
	case founder != v.Own.Address:
		return because(Wait, "%s is going to found the cluster", founder)
	}
	for _, h := range v.Hosts {
		if v.statement(h).Promise != own {
			return because(Wait, "%s has not promised to join yet", h)
		}
	}
	return Step{Action: Found}
}

// PromiseFile holds a host's promise from the moment it is made until the host has founded or joined a cluster.
const PromiseFile = "/etc/pgproxy/.form.json"

// checkCandidates returns a step and true unless all listed hosts are candidates that fit together.
func (v View) checkCandidates() (Step, bool) {
	for _, h := range v.with(Candidate) {
		switch s := v.statement(h); {
		case s.Terms != v.Own.Terms:
			return because(Refuse, "%s has a different list of hosts, or different options\n  there: %s\n  here:  %s", h, s.Terms, v.Own.Terms), true
		case s.Failure != "":
			return because(Refuse, "%s has given up: %s", h, s.Failure), true
		}
	}
	if silent := v.with(Unreachable); len(silent) > 0 {
		if founder := v.Own.Promise.Founder; slices.Contains(silent, founder) {
			return because(Wait, "%s is founding the cluster, or was interrupted\nSee the output of pgproxy form there", founder), true
		}
		return because(Wait, "no response from %s: %s\nRun the same command there, or start pgproxy if the host is a member. Also check the firewall",
			strings.Join(silent, " and "), v.Seen[silent[0]].Error), true
	}
	for i, h := range v.Hosts {
		for _, earlier := range v.Hosts[:i] {
			switch a, b := v.statement(earlier), v.statement(h); {
			case strings.EqualFold(a.Name, b.Name):
				return because(Refuse, "%s and %s are both named %s; change a host name, or add --name", earlier, h, b.Name), true
			case a.Server.Major != b.Server.Major && !v.isWitness(earlier) && !v.isWitness(h):
				return because(Refuse, "%s has PostgreSQL %d, but %s has PostgreSQL %d; install the same version", earlier, a.Server.Major, h, b.Server.Major), true
			}
		}
	}
	return Step{}, false
}

// founder returns the host whose server becomes the primary, so that every other server is unused or streams from it.
func (v View) founder() (string, error) {
	describe := func(host string) string { return v.statement(host).Name + " (" + host + ")" }
	isPrimary := func(host string) bool {
		return slices.Contains(v.Hosts, host) && !v.isWitness(host) && !v.statement(host).Server.Standby
	}
	var owners []string
	reasons := ""
	for _, h := range v.Hosts {
		s, owner := v.statement(h).Server, h
		switch {
		case s.Standby && !isPrimary(s.Source):
			return "", fmt.Errorf("%s has a standby that does not stream from a primary on a listed host\n"+
				"Let it stream from one. If you do not need its data, stop the server and move its data directory away", describe(h))
		case s.Standby:
			owner, reasons = s.Source, reasons+"\n  "+describe(h)+": it streams from "+s.Source
		case s.Data != "":
			reasons += "\n  " + describe(h) + ": " + s.Data
		default:
			continue
		}
		if !slices.Contains(owners, owner) {
			owners = append(owners, owner)
		}
	}
	switch len(owners) {
	case 0:
		return v.Hosts[slices.IndexFunc(v.Hosts, isPrimary)], nil
	case 1:
		return owners[0], nil
	}
	return "", fmt.Errorf("the servers of %s and %s may both have user data, but a cluster can keep only one:%s\n"+
		"Stop each server whose data you do not need, and move its data directory away", describe(owners[0]), describe(owners[1]), reasons)
}
