package founding

// A Promise binds a host to one founding. The zero value is no promise.
type Promise struct {
	Founder string `json:"founder,omitempty"` // address of the host that is going to have the primary
	ID      string `json:"id,omitempty"`
}

// A Statement is what a candidate says about itself.
type Statement struct {
	Address string  `json:"address"` // IP address, as in the list
	Name    string  `json:"name"`
	Terms   string  `json:"terms"` // the options that must be the same on all hosts, including the list
	Server  Server  `json:"server,omitzero"`
	Promise Promise `json:"promise,omitzero"`
	Failure string  `json:"failure,omitempty"` // why the host has given up, if the cause is its own
}

// Server describes the PostgreSQL server of a candidate. It is zero for a witness.
type Server struct {
	Major int `json:"major"`
	// Data is the reason why the server may have user data. It is empty only if the server is known to have none.
	Data    string `json:"data,omitempty"`
	Standby bool   `json:"standby,omitempty"`
	Source  string `json:"source,omitempty"` // listed host from which a standby streams; empty if there is none
}

// Kind says what a host has found at an address.
type Kind uint8

// The last three kinds have proved that they know the secret.
const (
	Unreachable Kind = iota
	WrongSecret
	Candidate
	Member   // a member that has described its cluster
	Stranded // a member that cannot do so, usually because it has no majority
)

// A Sighting is the result of one query to a listed host.
type Sighting struct {
	Kind      Kind
	Error     string    // for Unreachable and Stranded
	Statement Statement // for Candidate
	Cluster   Cluster   // for Member
}

// Cluster is a member's description of its cluster.
type Cluster struct {
	Primary string // name of the member that has the primary; empty if there is none
	Seats   []Seat
}

// A Seat is the place of one member in a cluster.
type Seat struct {
	Name, Address string
	Lost          bool
}

// View is everything that a host knows at the end of a round.
type View struct {
	Hosts     []string // the listed addresses, in order
	Witnesses []string // those of Hosts that have no server
	Own       Statement
	// Joining is true if an interrupted join has configured this host. It is then no candidate.
	Joining bool
	Seen    map[string]Sighting // this round's results, by address
	NewID   string              // an ID that no promise has had
}

// Action is what a host does next.
type Action uint8

// These are the actions of a Step.
const (
	Wait    Action = iota // begin another round
	Blocked               // like Wait, but an operator is needed unless the cluster repairs itself soon
	Refuse                // give up
	Record                // store Step.Promise in place of the host's own, and publish it
	Found                 // run pgproxy init
	Join                  // run pgproxy join
)

// A Step is the result of Next.
type Step struct {
	Action  Action
	Why     string  // for Wait, Blocked and Refuse; advice may follow on further lines
	Promise Promise // for Record
	Via     string  // for Join: the address of a member
	Name    string  // for Join: the name of the member that has this host's address, or else this host's name
}
