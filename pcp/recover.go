package pcp

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Progress describes the progress of a rebuild.
type Progress struct {
	Task     string   `json:"task"`     // current task of the agent; empty until it starts
	Progress *float64 `json:"progress"` // from 0 to 1; null if unknown
	Detail   string   `json:"detail"`
}

// recover starts the rebuild of a backend and streams its progress until it succeeds or fails.
func (s *Server) recover(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	if s.deps.Patroni {
		return usePatroni("reinit")
	}
	if !s.deps.Managed {
		return conflict("recover requires failover.mode: managed")
	}
	next, _, err := s.proposeRecovery(ctx, r, o)
	if err != nil {
		return err
	}
	b := next.Backend(o.Node)
	if b == nil || b.Recovery == nil {
		return fmt.Errorf("BUG: a rebuild of %s was started, but the cluster state does not have it", o.Node)
	}
	id, agent := b.Recovery.ID, b.Agent
	var done time.Time
	var last []byte
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		over, err := recoveryResult(state, id, o.Node)
		switch {
		case err != nil:
			return true, err
		case over && done.IsZero():
			done = time.Now()
		}
		reports, err := s.deps.reports(ctx)
		switch {
		case over && (err == nil && streamsAgain(reports, o.Node) || time.Since(done) > followWait):
			return true, r.out.end("%s was rebuilt", o.Node)
		case err != nil || over:
			return false, nil // keep waiting: the leader may be changing, or the server does not stream yet
		}
		p := progressOf(agentReport(reports, agent, o.Node), id)
		data, err := json.Marshal(p)
		if err != nil || bytes.Equal(data, last) {
			return false, err
		}
		last = data
		return false, r.out.item(p)
	})
}

func (s *Server) proposeRecovery(ctx context.Context, r *request, o nodeRequest) (cluster.State, bool, error) {
	state := s.deps.Cluster.State()
	// Below Release120, every rebuild uses pg_basebackup.
	c := cluster.Command{Kind: cluster.KindRecover, Backend: o.Node, InPlace: o.InPlace, FromPrimary: o.FromPrimary && state.Format >= cluster.Release120}
	// Wait for the backend's agent only if the cluster state allows the rebuild. Otherwise let propose reject
	// the command, because its error is more helpful than one about a missing agent.
	if _, err := cluster.Apply(*state, c); err == nil {
		b := state.Backend(o.Node)
		if err := s.awaitAgents(ctx, b); err != nil {
			return cluster.State{}, false, err
		}
		// A request that must fail would take a working standby out of use. Without reports, the agent refuses it.
		reports, _ := s.deps.reports(ctx)
		if l := agentReport(reports, b.Agent, b.Name); l != nil && l.OnlyInPlace != "" && !o.InPlace {
			return cluster.State{}, false, conflict("%s; nothing was changed", l.OnlyInPlace)
		}
	}
	return s.propose(ctx, r, c)
}

// streamsAgain reports whether some member sees node streaming and no member's probe of it fails. recover
// waits for this because the operator may promote the server next.
func streamsAgain(reports map[string]cluster.Reported, node string) bool {
	streams := false
	for _, r := range reports {
		for _, p := range r.Probes {
			if p.Backend == node && (p.Failures > 0 || p.Refused) {
				return false
			}
			streams = streams || p.Backend == node && p.Streaming
		}
	}
	return streams
}

// progressOf returns the progress of the rebuild with the given ID from an agent's report. An agent that has
// not started the rebuild yet may still report an earlier task.
func progressOf(l *cluster.Local, id uint64) Progress {
	switch {
	case l == nil:
		return Progress{Detail: "the agent does not report"}
	case l.Recovery == id && l.Rebuilt && !l.Replaying:
		return Progress{Task: "stream", Detail: "waiting for the server to start streaming"}
	case l.Task == "":
		return Progress{Detail: "waiting for the agent"}
	case l.Task == cluster.TaskRestore:
		return Progress{Task: l.Task, Detail: l.Detail}
	}
	return Progress{Task: l.Task, Progress: &l.Progress, Detail: l.Detail}
}

// recoveryResult reports whether the rebuild with the given ID has ended, and returns an error if it failed.
func recoveryResult(s *cluster.State, id uint64, node string) (over bool, err error) {
	if s.Epoch < id {
		return false, nil
	}
	b := s.Backend(node)
	switch {
	case b == nil:
		return true, conflict("%s was removed from the configuration", node)
	case b.Recovery == nil:
		for _, e := range slices.Backward(eventsAfter(s, id)) {
			if e.Backend != node {
				continue
			}
			switch e.Kind {
			case cluster.EventNodeDetached:
				return true, conflict("%s was detached before the rebuild finished", node)
			case cluster.EventRecoveryFailed:
				return true, conflict("the rebuild of %s was aborted: %s", node, e.Why())
			case cluster.EventNodeRecovered:
				return true, nil
			default:
			}
		}
		return true, nil
	case b.Recovery.ID != id:
		for _, e := range eventsAfter(s, id) {
			if e.Kind == cluster.EventRecoveryFailed && e.Backend == node {
				return true, conflict("the rebuild of %s failed and another one has started: %s", node, e.Why())
			}
		}
		return true, conflict("another rebuild of %s has started", node)
	case b.Recovery.Failed != "":
		return true, conflict("the rebuild of %s failed: %s", node, b.Recovery.Failed)
	}
	return false, nil
}
