// Package claim tells each agent which sessions on its server this member has opened. The server cannot tell them from
// those of other programs on the member's host. The agent needs to know them when that host dies.
//
// Sender.Run has one goroutine per server, so that an unreachable agent delays no other. They end with Run's context.
package claim

import "time"

// Verb is the name of the call between members that carries a Request.
const Verb = "claim-sessions"

// Request adds sessions to those that the agent knows of. It also shows that the sending process is alive.
type Request struct {
	Member   string    `json:"member"`
	Process  string    `json:"process"` // differs for each start of pgproxy
	Sessions []Session `json:"sessions"`
}

// Session identifies a server process. Its ID alone may be reused.
type Session struct {
	PID uint32        `json:"pid"`
	Age time.Duration `json:"age"` // time since the login; the hosts' clocks may differ
}

// Response lists the process IDs of a Request that no longer exist.
type Response struct {
	Ended []uint32 `json:"ended"`
}
