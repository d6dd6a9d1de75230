package pcp

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Pool describes one member's server connections for one backend, database and user.
type Pool struct {
	Backend  string `json:"backend"`
	Database string `json:"database"`
	User     string `json:"user"`
	Idle     int    `json:"idle"`
	Used     int    `json:"used"`             // connections in use by a session
	Waiting  int    `json:"waiting"`          // clients waiting for a connection
	Size     int    `json:"size"`             // maximum number of connections; 0 means unlimited
	Member   string `json:"member,omitempty"` // member that owns the pool; empty means the responding member
}

// Session describes one client session on one member.
type Session struct {
	ID          uint64    `json:"id"` // unique in the cluster
	User        string    `json:"user"`
	Database    string    `json:"database"`
	Client      string    `json:"client"` // network address of the client
	Application string    `json:"application_name"`
	State       string    `json:"state"`   // idle, active, idle in transaction, or held
	Backend     string    `json:"backend"` // space-separated backends to which the session currently has a server connection
	Began       time.Time `json:"began"`
	Pinned      []Pin     `json:"pinned"` // reasons why the session keeps its primary connection between transactions

	Member       string   `json:"member,omitempty"`        // member that serves the session; empty means the responding member
	StateSeconds *float64 `json:"state_seconds,omitempty"` // time spent in State, or in the running statement
	// TransactionSeconds is the age of the session's transaction block, or 0 outside of one.
	TransactionSeconds float64 `json:"transaction_seconds,omitempty"`

	ServerPIDs []uint32 `json:"server_pids,omitempty"` // PostgreSQL process IDs, in the order of Backend
	// RunsOn is the backend that runs the statement or has the open transaction. It is empty if none does.
	RunsOn string `json:"runs_on,omitempty"`
	// WaitsFor is "client", "lock" or the statement's PostgreSQL wait event. For a wait inside pgproxy, it is "pool",
	// "primary", "pause" or "standby".
	WaitsFor  string `json:"waits_for,omitempty"`
	Statement string `json:"statement,omitempty"` // start of the running or waiting statement, or of the transaction's last one
	// BlockedBy has the Blocker.Name of each process on RunsOn that holds the awaited lock or is ahead in its queue. Those
	// that wait for no lock themselves come first.
	BlockedBy []string `json:"blocked_by,omitempty"`
	// RootBlockers lists the oldest processes at which the chains of BlockedBy end, because they wait for no lock.
	RootBlockers []Blocker `json:"root_blockers,omitempty"`
}

// Pin is one reason why a session keeps its server connection between transactions.
type Pin struct {
	Reason string `json:"reason"`
	End    string `json:"end"` // what the client must do to release the connection
}

// sessions responds with this member's sessions, or with those of all members if ?all=1 is set.
func (s *Server) sessions(ctx context.Context, r *request) error {
	if !r.flag("all") {
		return r.out.value(append([]Session{}, s.deps.Sessions()...))
	}
	all, absent := s.deps.ClusterSessions(ctx)
	if err := r.out.setAbsentHeader(absent); err != nil {
		return err
	}
	return r.out.value(all)
}

// ClusterSessions returns the sessions of all members, and the reason for each member whose sessions are missing.
func (d *Deps) ClusterSessions(ctx context.Context) (all []Session, absent map[string]string) {
	listed := time.Now()
	all, absent = d.allSessions(ctx)
	d.addActivity(ctx, all, listed)
	return all, absent
}

// allSessions is like ClusterSessions, but does not ask the servers what the sessions are doing.
func (d *Deps) allSessions(ctx context.Context) (all []Session, absent map[string]string) {
	all = append([]Session{}, d.Sessions()...)
	for i := range all {
		all[i].Member = d.Member
	}
	theirs, absent := gather[Session](ctx, d, "sessions")
	for member, clients := range theirs {
		for _, c := range clients {
			c.Member = member
			all = append(all, c)
		}
	}
	slices.SortFunc(all, longestFirst)
	return all, absent
}

// OnPrimary returns how long the session's current transaction or statement has been running on primary, or 0
// if none is.
func (c Session) OnPrimary(primary string) time.Duration {
	longest := c.TransactionSeconds
	if c.State == "active" && c.StateSeconds != nil {
		longest = max(longest, *c.StateSeconds)
	}
	if !slices.Contains(strings.Fields(cmp.Or(c.RunsOn, c.Backend)), primary) {
		return 0
	}
	return time.Duration(longest * float64(time.Second))
}

// Name returns the session ID in the form that pgproxy kill accepts, such as "h3/47".
func (c Session) Name() string {
	if c.Member == "" {
		return strconv.FormatUint(c.ID, 10)
	}
	return c.Member + "/" + strconv.FormatUint(c.ID, 10)
}

// longestFirst sorts busy sessions before idle ones, and within each group by the time in their state,
// longest first.
func longestFirst(a, b Session) int {
	idle := func(s Session) int {
		if s.State == "idle" {
			return 1
		}
		return 0
	}
	length := func(s Session) float64 {
		if s.StateSeconds == nil {
			return 0
		}
		return *s.StateSeconds
	}
	return cmp.Or(idle(a)-idle(b), cmp.Compare(length(b), length(a)), strings.Compare(a.Member, b.Member), cmp.Compare(a.ID, b.ID))
}

// pools responds with this member's pools, or with those of all members if ?all=1 is set.
func (s *Server) pools(ctx context.Context, r *request) error {
	if !r.flag("all") {
		return r.out.value(append([]Pool{}, s.deps.Pools()...))
	}
	all, absent := s.deps.ClusterPools(ctx)
	if err := r.out.setAbsentHeader(absent); err != nil {
		return err
	}
	return r.out.value(all)
}

// ClusterPools returns the pools of all members, and the reason for each member whose pools are missing.
func (d *Deps) ClusterPools(ctx context.Context) (all []Pool, absent map[string]string) {
	all = append([]Pool{}, d.Pools()...)
	for i := range all {
		all[i].Member = d.Member
	}
	theirs, absent := gather[Pool](ctx, d, "pools")
	for _, member := range slices.Sorted(maps.Keys(theirs)) {
		for _, p := range theirs[member] {
			p.Member = member
			all = append(all, p)
		}
	}
	return all, absent
}

// killRequest is the body of the kill command.
type killRequest struct {
	Session uint64 `json:"session"`
	Member  string `json:"member,omitempty"` // member that serves the session; if empty, all members are searched
	By      string `json:"by,omitempty"`     // operator name; set when one member forwards the command to another
}

// kill terminates a session on any member.
func (s *Server) kill(ctx context.Context, r *request) error {
	var o killRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	if o.Member == "" {
		if o.Member = s.findSessionMember(ctx, o.Session); o.Member == "" && r.cutOff != nil {
			return conflict("session %d is not on %s, which cannot query the other members: %v", o.Session, s.deps.Member, r.cutOff)
		} else if o.Member == "" {
			return conflict("session %d not found; see pgproxy sessions", o.Session)
		}
	}
	if o.Member == s.deps.Member {
		who, err := s.deps.kill(o.Session)
		if err != nil {
			return conflict("%v", err)
		}
		return r.out.end("%s was terminated", who)
	}
	others := s.deps.otherMembers(ctx)
	why, known := others[o.Member]
	switch {
	case !known:
		return conflict("%q is not a member that serves clients; the other members are %s", o.Member, strings.Join(slices.Sorted(maps.Keys(others)), ", "))
	case why != nil:
		return conflict("cannot forward the command to %s: %v", o.Member, why)
	}
	var who string
	if err := s.deps.callMember(ctx, o.Member, "kill", killRequest{Session: o.Session, By: r.by}, &who); err != nil {
		return conflict("%v", err)
	}
	return r.out.end("%s was terminated", who)
}

// findSessionMember returns the member that serves the session, or "" if no reachable member does.
func (s *Server) findSessionMember(ctx context.Context, id uint64) string {
	has := func(all []Session) bool { return slices.ContainsFunc(all, func(c Session) bool { return c.ID == id }) }
	if has(s.deps.Sessions()) {
		return s.deps.Member
	}
	others, _ := gather[Session](ctx, &s.deps, "sessions")
	for member, theirs := range others {
		if has(theirs) {
			return member
		}
	}
	return ""
}

// kill terminates a session of this member and returns a description of it.
func (d *Deps) kill(id uint64) (string, error) {
	who := fmt.Sprintf("session %d", id)
	for _, c := range d.Sessions() {
		if c.ID == id {
			who = fmt.Sprintf("session %s/%d of %s@%s from %s", d.Member, id, c.User, c.Database, c.Client)
			if c.Application != "" {
				who += " (" + oneLine(c.Application) + ")"
			}
		}
	}
	return who, d.Kill(id)
}

// Sessions returns the sessions of all members. If some members are missing from the result, it also returns
// a *Partial error, or a *CutOff error if the responding member has lost its majority.
func (c *Client) Sessions(ctx context.Context) (all []Session, err error) {
	return all, c.getAll(ctx, "sessions", &all)
}

// Pools returns the pools of all members. If some members are missing from the result, it also returns a
// *Partial error, or a *CutOff error if the responding member has lost its majority.
func (c *Client) Pools(ctx context.Context) (all []Pool, err error) {
	return all, c.getAll(ctx, "pools", &all)
}

// Kill terminates a session on the given member. If member is empty, the server searches all members for the
// session.
func (c *Client) Kill(ctx context.Context, member string, session uint64) (string, error) {
	return c.command(ctx, "kill", killRequest{Session: session, Member: member})
}

// getAll runs a query with ?all=1. It returns a *Partial error if members are missing from the result. A
// *CutOff error takes precedence.
func (c *Client) getAll(ctx context.Context, what string, into any) error {
	header, err := c.fetch(ctx, http.MethodGet, what+"?all=1", nil, into)
	if err != nil {
		return err
	}
	if partial := parsePartial(header); partial != nil {
		return partial
	}
	return nil
}
