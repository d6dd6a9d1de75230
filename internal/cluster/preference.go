package cluster

import "errors"

// DefaultPriority is the failover_priority of a backend whose configuration has none.
const DefaultPriority = 1

// Preference holds the operator's preferences for the roles of a backend. The zero value stands for the
// defaults, and any other value requires Release101.
type Preference struct {
	Rank  int  `json:"rank,omitempty"`  // failover_priority minus DefaultPriority
	Async bool `json:"async,omitempty"` // the configuration has synchronous: false
}

// Priority returns the backend's failover_priority.
func (p Preference) Priority() int { return p.Rank + DefaultPriority }

// Promotable reports whether a failover may promote the backend without an operator's command.
func (p Preference) Promotable() bool { return p.Priority() > 0 }

// MayBeSynchronous reports whether pgproxy may choose the backend as a synchronous standby.
func (p Preference) MayBeSynchronous() bool { return p.Promotable() && !p.Async }

// CatchUp is a step of a failover in which the standby with the most WAL must not be promoted. The best of the
// other standbys streams the missing WAL from it first.
type CatchUp struct {
	Backend  string `json:"backend"` // the standby that fetches the WAL
	Source   string `json:"source"`
	Timeline uint32 `json:"timeline"` // timeline of End
	End      LSN    `json:"end"`      // end of the source's WAL
	// Optional is true if Backend already has every synchronous commit.
	Optional bool `json:"optional,omitempty"`
	// Limited is true if Backend is preferred only because its host matches the databases, or for a reason below. The
	// failover then continues without it after a time limit. It requires Release120.
	Limited bool `json:"limited,omitempty"`
	// Near is true if Backend is preferred because it is at the old primary's site. It is set only with Limited.
	Near bool `json:"near,omitempty"`
	// Sooner is true if Backend is preferred because it has less WAL to replay, and Named if it is Operation.Target. Both
	// are set only with Limited, and require Release130.
	Sooner bool `json:"sooner,omitempty"`
	Named  bool `json:"named,omitempty"`
}

// ReachedBy reports whether a server whose WAL ends at the given position has all WAL of the source.
func (c *CatchUp) ReachedBy(timeline uint32, end LSN) bool {
	return timeline >= c.Timeline && end >= c.End
}

// backendsExist reports whether s has both servers of the catch-up.
func (c *CatchUp) backendsExist(s *State) bool {
	return s.Backend(c.Backend) != nil && s.Backend(c.Source) != nil
}

// setCatchUp starts the catch-up in c, or ends the current one if c has none.
func (e *edit) setCatchUp(c Command) error {
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case e.Operation == nil || e.Operation.Phase != PhaseDetach:
		return errors.New("no failover is choosing a standby")
	case c.CatchUp != nil && !c.CatchUp.backendsExist(&e.State):
		return errors.New("the command names an unknown backend")
	case c.CatchUp == nil && e.Operation.CatchUp == nil:
		return nil
	}
	o := *e.Operation
	event := Event{Kind: EventFailoverStep, Detail: "catch up", Reason: c.Reason, Cause: c.Cause}
	if c.CatchUp != nil {
		event.Backend = c.CatchUp.Backend
	} else {
		event.Backend, event.Detail = o.CatchUp.Backend, o.Phase.String()
	}
	o.CatchUp = c.CatchUp
	e.Operation = &o
	e.addEvent(event)
	return nil
}
