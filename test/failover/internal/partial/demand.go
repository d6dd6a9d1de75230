package partial

import (
	"slices"
	"time"
)

// ResumeWithin is the time within which writes must resume if no exception applies.
const ResumeWithin = 20 * time.Second

// BlockedWithin replaces ResumeWithin for a fault of the kind Network.
const BlockedWithin = 30 * time.Second

// Exception is a situation in which a safety rule of docs/dev/safety.md makes pgproxy wait.
type Exception struct {
	Name  string
	Rule  string
	Extra time.Duration // added to ResumeWithin; 0 means that pgproxy may wait until the repair
	// When and Reason are the text of the exception's row in docs/dev/testing.md.
	When, Reason string

	applies func(Case) bool
}

// Exceptions lists all situations in which an outage may last longer than ResumeWithin. None of them applies
// to a single fault.
var Exceptions = []Exception{
	{
		Name: "synchronous-copy-lost", Rule: "S5",
		When:   "The server or the agent fails on both the primary's and a synchronous standby's host.",
		Reason: "The other standby may lack acknowledged commits, and only the primary's agent can make it synchronous.",
		applies: func(c Case) bool {
			return c.disabled(Primary) && slices.ContainsFunc(c.SynchronousStandbys(), c.disabled)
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

// Demand specifies how soon writes must resume in a case (check 2).
type Demand struct {
	Within time.Duration // longest allowed outage; 0 if writes need not resume before the repair
	Why    string        // the reason why Within differs from ResumeWithin
}

// Demand returns how soon writes must resume.
func (c Case) Demand() Demand {
	if c.IsHarmless() {
		return Demand{Within: crashWithin, Why: "harmless condition"}
	}
	if c.BreaksNetwork() {
		return Demand{Within: BlockedWithin, Why: "S4 blocked"}
	}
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

// SynchronousStandbys returns the standbys that may confirm a commit.
func (c Case) SynchronousStandbys() []Role {
	return map[Mode][]Role{Sync: {Standby}, Auto: {Standby, Other}}[c.Mode]
}

// BreaksNetwork reports whether the case has a fault of the kind Network.
func (c Case) BreaksNetwork() bool { return c.Faults[0].Kind == Network }

// KeepsPrimary reports whether a change of the primary would be a false alarm.
func (c Case) KeepsPrimary() bool {
	if c.IsHarmless() {
		return len(c.Faults) == 1 || c.Faults[1].Host != Primary
	}
	return c.Faults[0].Part == Packets || c.Faults[0].Part == Bandwidth
}

// MayLoseRows reports whether acknowledged rows may be lost. A primary that refuses logins still sends its WAL, so
// a switchover replaces it without loss. The writer is idle before a crash under a condition that writes WAL.
func (c Case) MayLoseRows() bool {
	return c.Mode == Async && !slices.ContainsFunc(c.Faults, func(f Fault) bool { return f.Kind == SharedMemory || f.WritesWAL() })
}

// survivable reports whether the faults leave intact a majority of the members and one up-to-date server that
// they can reach. A broken link rules out only the groups that need it, so the member at either end may still
// be part of the majority.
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

// untouchedMajority reports whether the members a and b are free of faults and can reach each other, and the
// writer can reach at least one of them.
func (c Case) untouchedMajority(a, b Role) bool {
	return !c.has(Fault.touchesMember, a) && !c.has(Fault.touchesMember, b) &&
		!c.blocked(a, b, MembersPort) && !c.blocked(b, a, MembersPort) &&
		(c.admits(a) || c.admits(b))
}

// admits reports whether the writer can connect to a member.
func (c Case) admits(r Role) bool {
	return !c.blocked(Client, r, AllPorts) && !c.blocked(Client, r, ClientPort)
}

// usable reports whether a server is free of faults, receives current WAL, and is reachable from the members
// a and b.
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
