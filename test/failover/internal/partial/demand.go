package partial

import (
	"slices"
	"time"
)

// ResumeWithin is the bound of check 2 when no exception applies.
const ResumeWithin = 20 * time.Second

// Exception is a situation in which a safety rule of docs/failover.md makes pgproxy wait.
type Exception struct {
	Name  string
	Rule  string
	Extra time.Duration // added to the bound; 0 means that pgproxy may wait until the repair
	// When and Reason are the exception's row in docs/dev/testing.md.
	When, Reason string

	applies func(Case) bool
}

// Exceptions are all exceptions to check 2. None applies to a single fault.
var Exceptions = []Exception{
	{
		Name: "synchronous-copy-lost", Rule: "S5",
		When:   "The server or the agent fails on both the primary's and the synchronous standby's host.",
		Reason: "The other standby may lack acknowledged commits, and only the primary's agent can make it synchronous.",
		applies: func(c Case) bool {
			return c.Synchronous && c.disabled(Primary) && c.disabled(Standby)
		},
	},
	{
		Name: "candidate-stuck", Rule: "S5", Extra: 30 * time.Second,
		When:   "The primary fails, and the server of a standby fails, too.",
		Reason: "That standby may have the most WAL. It has `failover.promote_wait` before another one is promoted.",
		applies: func(c Case) bool {
			return c.has(Fault.disablesServer, Primary) && (c.has(Fault.disablesServer, Standby) || c.has(Fault.disablesServer, Other))
		},
	},
	{
		Name: "no-agent", Rule: "S4", Extra: 30 * time.Second,
		When:   "The primary cannot commit, and its agent fails, too.",
		Reason: "Without the agent, pgproxy cannot tell a slow server from a hung one.",
		applies: func(c Case) bool {
			return c.has(Fault.disablesAgent, Primary) && c.has(Fault.disablesServer, Primary)
		},
	},
}

// Demand is what check 2 requires of a case.
type Demand struct {
	Within time.Duration // the longest outage; 0 means that writes need not resume before the repair
	Why    string        // why Within is not ResumeWithin
}

// Demand returns how soon writes must resume.
func (c Case) Demand() Demand {
	if !c.survivable() {
		return Demand{Why: "no untouched majority reaches an up-to-date server"}
	}
	for _, e := range Exceptions {
		if !e.applies(c) {
			continue
		}
		d := Demand{Why: e.Rule + " " + e.Name}
		if e.Extra > 0 {
			d.Within = ResumeWithin + e.Extra
		}
		return d
	}
	return Demand{Within: ResumeWithin}
}

// survivable reports whether a majority of members and one up-to-date server that they reach are untouched.
// A broken link touches only the groups that need it: either end may be part of the majority.
func (c Case) survivable() bool {
	for i, a := range Roles {
		for _, b := range Roles[i+1:] {
			if c.untouchedMajority(a, b) && slices.ContainsFunc(Roles, func(server Role) bool { return c.usable(server, a, b) }) {
				return true
			}
		}
	}
	return false
}

// untouchedMajority reports whether two members are untouched and reach each other, and the writer reaches one.
func (c Case) untouchedMajority(a, b Role) bool {
	return !c.has(Fault.touchesMember, a) && !c.has(Fault.touchesMember, b) &&
		!c.blocked(a, b, MembersPort) && !c.blocked(b, a, MembersPort) &&
		(c.admits(a) || c.admits(b))
}

// admits reports whether the writer can connect to a member.
func (c Case) admits(r Role) bool {
	return !c.blocked(Client, r, AllPorts) && !c.blocked(Client, r, ClientPort)
}

// usable reports whether a server is untouched and up to date, and both members reach it.
func (c Case) usable(server, a, b Role) bool {
	return !c.has(Fault.touchesServer, server) && !c.has(Fault.stopsStream, server) &&
		!c.blocked(a, server, ServerPort) && !c.blocked(b, server, ServerPort)
}

func (c Case) has(does func(Fault, Role) bool, r Role) bool {
	return slices.ContainsFunc(c.Faults, func(f Fault) bool { return does(f, r) })
}

func (c Case) disabled(r Role) bool {
	return c.has(Fault.disablesServer, r) || c.has(Fault.disablesAgent, r)
}

func (c Case) blocked(from, to Role, port string) bool {
	return slices.ContainsFunc(c.Faults, func(f Fault) bool { return f.Host == from && f.Peer == to && f.Part == port })
}
