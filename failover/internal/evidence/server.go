// Package evidence judges one server by what the members and its agent have observed (docs/dev/safety.md, S4).
//
// The leader fills in a Server, and Server.Find returns the verdict. The package knows neither the cluster state nor the
// reports, and is pure. Its tests are in the package failover, so that they cover the way from the reports to the verdict.
package evidence

import (
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Verdict is the conclusion drawn from the evidence about a server.
type Verdict uint8

// The verdicts.
const (
	Alive   Verdict = iota // there is no evidence of a failure
	Slow                   // the server works but responds slowly; this never causes a failover
	Blocked                // the primary serves its open connections, but new clients cannot use it
	Dead                   // the server is not running, or members cannot connect to it
	Lost                   // the server's host is unreachable
	Hung                   // the server is running but makes no progress
)

// Finding is a verdict on a server, together with the evidence and the rule that led to it.
type Finding struct {
	Verdict Verdict
	Cause   *cause.Cause
	For     time.Duration // how long all members in Cause have been Blocked
}

// Down reports whether the server has failed.
func (f Finding) Down() bool { return f.Verdict >= Dead }

// Forever is the age of an event that has never occurred.
const Forever = time.Duration(math.MaxInt64)

// Server holds everything that is known about a server, with times given as ages on the leader's clock.
// Missing information never counts against the server. It only makes the leader wait longer.
type Server struct {
	Voters          int    // total number of voters, including those that do not report
	Views           []View // one view for each voter that reports
	Timers          timing.Timers
	Retries         int
	SinceWALMessage time.Duration // time since a standby last received a message from the server; Forever if unknown
	// SinceStandbyResponse is the longest time for which any standby has not responded to a probe. Such a
	// standby may have received WAL during that time without the leader knowing.
	SinceStandbyResponse time.Duration
	// Primary is true for the recorded primary. LastPrimary stays true until another server has replaced it.
	Primary, LastPrimary bool
	// AwaitsReplacement is true for a lost primary that is marked down, while a standby admits the members.
	AwaitsReplacement bool

	Agent           string        // name of the member on the server's host; empty if there is none
	AgentSilent     time.Duration // time since the agent's last report; 0 if it is reachable or not a voter
	LeftBehind      bool          // a takeover has continued without the agent's member, which has not returned
	AgentNotSeenYet bool          // the leader is so new that the agent may not have reported to it yet
	Awake           time.Duration // time since the agent may last have been paused
	Local           *cluster.Local
	InspectionAge   time.Duration // time since the agent's last inspection
	RunningFor      time.Duration // how long the agent has been reporting a running postmaster to this leader
}

// View is one voter's evidence about a server.
type View struct {
	Member string

	Answers  bool          // the last probe got a response
	Refused  bool          // the host refused the connection
	Admitted bool          // the last probe ran its query
	Rejected bool          // the server runs, but the last probe's login was rejected, or the certificate failed verification
	ProbeAge time.Duration // time since the last probe
	Failures int           // number of consecutive failed probes
	Err      string

	SinceResponse  time.Duration // time since the last response; Forever if there has been none
	Unanswered     time.Duration // time for which probes have had no response (see cluster.Evidence.Unanswered)
	Unacknowledged time.Duration // time for which the host has not acknowledged TCP packets; 0 if it has
	NoLogin        time.Duration // age of the login to which no server process has responded; 0 if there is none

	Blockage cluster.Blockage // on the way to the server
	Usable   []string         // the servers that are up and that the member can use; set only during a Blockage
}

// CutOff returns the members that have been unable to connect to the running server for the duration wait. A firewall that
// drops their packets must have done so for the duration dropped.
func (e *Server) CutOff(wait, dropped time.Duration) []string {
	if !e.hasRunFor(wait) {
		return nil // a server that has just started may not have been probed yet
	}
	return e.members(func(v *View) bool {
		refusedWhileRunning := v.Refused && v.Unanswered >= wait && v.ProbeAge < e.RunningFor
		return !v.Answers && (refusedWhileRunning || v.Unacknowledged >= dropped)
	})
}

// UnansweredByMajority reports whether the probes of a majority have had no response for the duration d.
func (e *Server) UnansweredByMajority(d time.Duration) bool {
	return e.majority(len(e.members(func(v *View) bool { return v.Unanswered >= d })))
}

// silence returns how long the server has not responded to any member or to its agent. The time counts only
// from the oldest unanswered query or connection attempt, because a server that is not queried has no reason
// to respond.
func (e *Server) silence() time.Duration {
	asked, answered := time.Duration(0), Forever
	for i := range e.Views {
		asked, answered = max(asked, e.Views[i].Unanswered), min(answered, e.Views[i].SinceResponse)
	}
	if e.Local != nil && e.Local.Processes != nil {
		p := e.Local.Processes
		asked = max(asked, p.Unanswered)
		if p.Answered > 0 {
			answered = min(answered, p.Answered)
		}
	}
	return min(asked, answered)
}

func (e *Server) majority(n int) bool { return n >= e.Voters/2+1 }

// answeredWithin reports whether any member has received a response within the last d.
func (e *Server) answeredWithin(d time.Duration) bool {
	return slices.ContainsFunc(e.Views, func(l View) bool { return l.SinceResponse < d })
}

// members returns the names of the members whose view satisfies the predicate.
func (e *Server) members(is func(*View) bool) []string {
	var names []string
	for i := range e.Views {
		if is(&e.Views[i]) {
			names = append(names, e.Views[i].Member)
		}
	}
	return names
}

func (e *Server) failed() []string {
	return e.members(func(l *View) bool { return !l.Answers })
}

// allFailed reports whether no voter's last probe got a response.
func (e *Server) allFailed() bool { return len(e.failed()) >= len(e.Views) }

// hasRunFor reports whether the agent has been reporting a running postmaster for at least d.
func (e *Server) hasRunFor(d time.Duration) bool { return e.Local != nil && e.RunningFor >= d }

// failures returns the highest number of consecutive failed probes of any member.
func (e *Server) failures() int {
	most := 0
	for i := range e.Views {
		most = max(most, e.Views[i].Failures)
	}
	return most
}

// firstRefusal returns the time since the host first refused a member's connection.
func (e *Server) firstRefusal() time.Duration {
	first := time.Duration(0)
	for i := range e.Views {
		if l := &e.Views[i]; l.Refused {
			first = max(first, l.Unanswered)
		}
	}
	return first
}

// errors returns the distinct errors of the failed probes.
func (e *Server) errors() (all []string) {
	for i := range e.Views {
		if l := &e.Views[i]; !l.Answers && l.Err != "" && !slices.Contains(all, l.Err) {
			all = append(all, l.Err)
		}
	}
	return all
}

// round rounds a duration to 100 ms for display.
func round(d time.Duration) time.Duration { return d.Round(100 * time.Millisecond) }
