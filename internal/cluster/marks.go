package cluster

import (
	"errors"
	"maps"
	"time"
)

// Marks holds the high-water marks that a leader records for later leaders. A change of them creates no event
// and keeps the epoch. Flushed is immutable.
type Marks struct {
	// Lease is the length of the longest lease that a member may still hold (S2). It is 0 until a leader has
	// recorded it.
	Lease time.Duration `json:"lease,omitempty"`
	// Flushed is the WAL position on the cluster's timeline that each standby has reported as flushed.
	Flushed map[string]LSN `json:"flushed,omitempty"`
	// Replicated is the Run.Replicated of the primary's postmaster that has started at Postmaster, in microseconds
	// since 1970. Every later postmaster must start with at least that much WAL.
	Replicated LSN   `json:"replicated,omitempty"`
	Postmaster int64 `json:"postmaster,omitempty"`
	// Commits is nil without State.MaxLoss, and until the leader has probed the primary. It requires Release150.
	Commits *Commits `json:"commits,omitempty"`
}

// Equal reports whether m and o hold the same marks.
func (m Marks) Equal(o Marks) bool {
	sameRun := m.Replicated == o.Replicated && m.Postmaster == o.Postmaster
	return m.Lease == o.Lease && sameRun && maps.Equal(m.Flushed, o.Flushed) && m.Commits.Equal(o.Commits)
}

// MarksAfter returns the marks of s, updated with a probe of the primary. A probe that shows a loss changes nothing.
func (s *State) MarksAfter(primary Observation) Marks {
	m := s.Marks
	if !s.describesRun(primary) || s.AheadAtStart(primary) != "" {
		return m
	}
	if started := primary.PostmasterAt.UnixMicro(); started != m.Postmaster {
		m.Postmaster, m.Replicated = started, min(m.Replicated, primary.Run.Origin)
	}
	m.Replicated = max(m.Replicated, primary.Run.Replicated)
	return m
}

// Flushed returns the positions in before, raised to those that the standbys report now. It omits the servers
// whose data is about to be replaced.
func (all Reports) Flushed(s *State, before map[string]LSN) map[string]LSN {
	next := make(map[string]LSN)
	for i := range s.Backends {
		b := &s.Backends[i]
		end := before[b.Name]
		// A standby that refuses logins reports a position that it may not have flushed.
		if l := all[b.Agent].Local; l.Describes(b) && s.OwnStandby(l) && l.Timeline == s.Timeline {
			end = max(end, l.Streamed)
		}
		if end > 0 && !b.Rebuild && b.Recovery == nil {
			next[b.Name] = end
		}
	}
	return next
}

func (e *edit) setMarks(c Command) error {
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case c.Marks == nil:
		return errors.New("the command has no marks")
	}
	e.Marks = *c.Marks
	e.setFlushed(c.Marks.Flushed, "")
	return nil
}

// setFlushed stores a copy of flushed without the entry of the backend named by except.
func (e *edit) setFlushed(flushed map[string]LSN, except string) {
	e.Marks.Flushed = maps.Clone(flushed)
	if delete(e.Marks.Flushed, except); len(e.Marks.Flushed) == 0 {
		e.Marks.Flushed = nil
	}
}
