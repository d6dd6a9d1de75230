package partial

import (
	"fmt"
	"slices"
)

// Role is the role that a host has at the start of a round.
type Role string

// These are the values of Role.
const (
	Primary Role = "primary"
	Standby Role = "standby" // the synchronous standby of the mode Sync; otherwise the first one in backends
	Other   Role = "other"   // the second standby
	Client  Role = "client"  // the writer's host
	All     Role = "all"     // every host with a server
)

// Roles are the roles of the hosts that have a server and a member.
var Roles = []Role{Primary, Standby, Other}

// Kind is the kind of component that fails. The faults of a pair are injected in ascending order of Kind,
// because verifying a fault of an earlier kind needs the components of the later kinds.
type Kind uint8

// These are the values of Kind.
const (
	KindUnknown Kind = iota
	Credential
	Process
	Link
	Directory
	SharedMemory // the server refuses every login with a system error, and its sessions keep working
	Network      // only some of a host's packets or connections pass
	Harmless     // a condition that must cause no outage
	Crash        // a real fault on top of such a condition
)

// These are the values of Fault.Part that the checks or the injection code refer to.
const (
	Monitor     = "monitor"
	Replication = "replication"
	Secret      = "secret"

	DataDir = "data_dir"
	PGData  = "pgdata"
	WAL     = "pg_wal"

	ServerPort  = "5432"
	MembersPort = "9000"
	ClientPort  = "9999"
	AllPorts    = "all"

	Postmaster  = "postmaster"
	Backends    = "backends"
	Startup     = "startup"
	WALSender   = "walsender"
	WALReceiver = "walreceiver"

	Packets    = "packets-share"
	Bandwidth  = "bandwidth"
	LocalPorts = "ports"
)

// These are the values of Fault.How for directories and links.
const (
	Full     = "full"
	ReadOnly = "readonly"
	Stalled  = "stalled"

	Requests = "requests" // packets to the port are dropped
	Replies  = "replies"  // packets from the port are dropped
)

// Fault is one partial failure.
type Fault struct {
	Kind Kind
	Host Role   // the affected host; for a link, the host that connects
	Peer Role   // the host that a link connects to, or that a walsender serves
	Part string // a credential, a process, a port or a directory
	How  string
}

// String returns the name of the fault, such as standby-walreceiver-stopped or other-to-primary-5432-replies.
func (f Fault) String() string {
	if f.Peer != "" {
		return fmt.Sprintf("%s-to-%s-%s-%s", f.Host, f.Peer, f.Part, f.How)
	}
	return fmt.Sprintf("%s-%s-%s", f.Host, f.Part, f.How)
}

// processes returns the PostgreSQL processes of a role, except for walsenders.
func processes(r Role) []string {
	all := []string{Postmaster, Backends, "checkpointer", "bgwriter"}
	if r == Primary {
		return append(all, "walwriter", "autovacuum", "logical")
	}
	return append(all, Startup, WALReceiver)
}

// Faults returns every single fault, in the order of injection.
func Faults() []Fault {
	var all []Fault
	add := func(kind Kind, host, peer Role, parts, ways []string) {
		for _, part := range parts {
			for _, how := range ways {
				all = append(all, Fault{Kind: kind, Host: host, Peer: peer, Part: part, How: how})
			}
		}
	}
	for _, r := range Roles {
		add(Credential, r, "", []string{Monitor, Replication, Secret}, []string{"wrong"})
		add(Process, r, "", processes(r), []string{"stopped"})
		add(Directory, r, "", []string{DataDir, PGData, WAL}, []string{Full, ReadOnly, Stalled})
		add(Network, r, "", []string{"large-in", "large-out", "new-out", "established"}, []string{"dropped"})
		add(Network, r, "", []string{"open"}, []string{"forgotten", "reset"})
		add(Network, r, "", []string{"new-in", "new-5432"}, []string{"dropped", "rejected"})
		add(Network, r, "", []string{Packets}, []string{"lost"})
		add(Network, r, "", []string{Bandwidth, LocalPorts}, []string{"scarce"})
		// A filter on the client port blocks all other hosts too. No member could detect a filter that
		// blocked only the client.
		add(Link, Client, r, []string{AllPorts, ClientPort}, []string{Requests, Replies})
		for _, peer := range Roles {
			if peer == r {
				continue
			}
			add(Link, r, peer, []string{ServerPort, MembersPort}, []string{Requests, Replies})
			if r == Primary {
				add(Process, r, peer, []string{WALSender}, []string{"stopped"})
			}
		}
	}
	add(SharedMemory, Primary, "", []string{"dynshmem"}, []string{"deleted"})
	slices.SortStableFunc(all, func(a, b Fault) int { return a.rank() - b.rank() })
	return all
}

// rank returns the fault's position in the order of injection. Faults are repaired in reverse order. A wrong
// secret restarts a member, so it comes after the wrong passwords. A stalled disk comes last, because the
// other repairs write to disks.
func (f Fault) rank() int {
	if f.Part == Secret || f.How == Stalled {
		return 2*int(f.Kind) + 1
	}
	return 2 * int(f.Kind)
}

// compatible reports whether two faults form a pair.
func compatible(a, b Fault) bool {
	// A primary that refuses logins is replaced only if its agent and all members confirm that (S4).
	if a.Kind == SharedMemory || b.Kind == SharedMemory {
		return false
	}
	if a.Kind == Network || b.Kind == Network { // The promise covers the network of one host.
		return false
	}
	samePart := a.Kind == b.Kind && a.Host == b.Host && a.Peer == b.Peer && a.Part == b.Part
	// A standby that cannot log in has no walreceiver and no walsender to stop.
	removes := func(a, b Fault) bool { return a.Part == Replication && b.Kind == Process && b.stopsStream(a.Host) }
	return !samePart && !removes(a, b) && !removes(b, a)
}

// touchesMember reports whether the fault affects the pgproxy process on the host with role r.
func (f Fault) touchesMember(r Role) bool {
	return f.Host == r && slices.Contains([]string{DataDir, Monitor, Secret, Descriptors, Memory}, f.Part)
}

// touchesServer reports whether the fault affects the PostgreSQL server on the host with role r.
func (f Fault) touchesServer(r Role) bool {
	return f.Host == r && f.Kind != Link && !f.touchesMember(r)
}

// stopsStream reports whether the fault keeps the primary's WAL from reaching the disk of a standby.
func (f Fault) stopsStream(r Role) bool {
	switch {
	case r == Primary:
		return false
	case f.Part == WALSender:
		return f.Peer == r
	case f.Part == ServerPort:
		return f.Host == r && f.Peer == Primary
	}
	return f.Host == r && (f.Part == Replication || f.Part == WALReceiver || f.Part == WAL)
}

// disablesServer reports whether the fault can keep a server from committing or from being promoted. Stopped
// background processes of the primary do not, so they never excuse an outage.
func (f Fault) disablesServer(r Role) bool {
	if r != Primary && f.Host == r && f.Part == "checkpointer" { // a promotion waits for the checkpointer
		return true
	}
	return f.Host == r && slices.Contains([]string{PGData, WAL, Postmaster, Backends, Startup, WALReceiver}, f.Part)
}

// disablesAgent reports whether the fault keeps the agent on a host from reporting or from carrying out the
// leader's decisions.
func (f Fault) disablesAgent(r Role) bool {
	return f.Host == r && (f.Part == DataDir || f.Part == Secret)
}
