package pcp

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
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
	if o.IfNeeded {
		return s.recoverIfNeeded(ctx, r, o)
	}
	return s.rebuild(ctx, r, o)
}

// recoverIfNeeded rebuilds a backend only if it has no data, so that a script cannot discard any. It waits for a
// rebuild that is running.
func (s *Server) recoverIfNeeded(ctx context.Context, r *request, o nodeRequest) error {
	b := s.deps.Cluster.State().Backend(o.Node)
	switch {
	case b == nil:
		return unknownServer(s.deps.Cluster.State(), o.Node)
	case b.Status == cluster.StatusDetached:
		return r.out.endReached(true, "%s is detached", o.Node)
	case rebuildRuns(b) && o.DryRun:
		return r.out.endReached(true, "%s is being rebuilt", o.Node)
	case rebuildRuns(b):
		return s.followRebuild(ctx, r, b)
	}
	if err := s.awaitAgents(ctx, b); err != nil {
		return err
	}
	reports, err := s.deps.reports(ctx)
	if err != nil {
		return err
	}
	switch l := agentReport(reports, b.Agent, b.Name); {
	case l.ServerIs(cluster.ServerMissing) || b.Rebuilding():
		err := s.rebuild(ctx, r, o)
		if b = s.deps.Cluster.State().Backend(o.Node); refused(err) && !r.proposed && rebuildRuns(b) { // Another request was faster.
			return s.followRebuild(ctx, r, b)
		}
		return err
	case !b.Up() && l.AnyTrouble() != "":
		return conflict("%s has data, which --if-needed never replaces, but its agent reports: %s", o.Node, l.AnyTrouble())
	}
	return r.out.endReached(true, "%s has data", o.Node)
}

// rebuildRuns reports whether b is being rebuilt, and no attempt has failed. b may be nil.
func rebuildRuns(b *cluster.Backend) bool { return b.Rebuilding() && b.Recovery.Failed == "" }

// rebuild starts a rebuild, and follows it.
func (s *Server) rebuild(ctx context.Context, r *request, o nodeRequest) error {
	next, _, err := s.proposeRecovery(ctx, r, o)
	if errors.Is(err, errDryRun) {
		return r.out.endDryRun("%s would be rebuilt", o.Node)
	}
	if err != nil {
		return err
	}
	b := next.Backend(o.Node)
	if !b.Rebuilding() {
		return fmt.Errorf("BUG: a rebuild of %s was started, but the cluster state does not have it", o.Node)
	}
	return s.followRebuild(ctx, r, b)
}

// followRebuild streams the progress of b's rebuild until it succeeds or fails.
func (s *Server) followRebuild(ctx context.Context, r *request, b *cluster.Backend) error {
	id, agent, node := b.Recovery.ID, b.Agent, b.Name
	var done time.Time
	waitsSince := time.Now() // since when the rebuilt server has neither streamed nor advanced
	var last []byte
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		over, err := recoveryResult(state, id, node)
		switch {
		case err != nil:
			return true, err
		case over && done.IsZero():
			done = time.Now()
		}
		reports, err := s.deps.reports(ctx)
		switch {
		case over && (err == nil && streamsAgain(reports, node) || time.Since(done) > followWait):
			return true, r.out.endWith(Effect{Changed: new(r.proposed)}, "%s was rebuilt", node)
		case err != nil || over:
			return false, nil // keep waiting: the leader may be changing, or the server does not stream yet
		}
		l := agentReport(reports, agent, node)
		if !awaitsStream(l, id) {
			waitsSince = time.Now()
		} else if time.Since(waitsSince) > rebuiltWait {
			return true, s.notInService(l)
		}
		p := progressOf(l, id)
		data, err := json.Marshal(p)
		if err != nil || bytes.Equal(data, last) {
			return false, err
		}
		last = data
		return false, r.out.item(p)
	})
}

// rebuiltWait is how long recover waits for a server that has its new data, has no work left, and is not in service.
const rebuiltWait = time.Minute

// awaitsStream reports whether the agent has completed the rebuild with the given ID, and its server makes no progress.
func awaitsStream(l *cluster.Local, id uint64) bool {
	rebuilt := l != nil && l.Recovery == id && l.Rebuilt && !l.Replaying
	return rebuilt && (l.Work.Kind == "" || l.Work.Stalled())
}

// notInService returns the error for a rebuilt server that does not come into service.
func (s *Server) notInService(l *cluster.Local) error {
	why := cmp.Or(l.Trouble, "it does not stream from the primary")
	if err := s.deps.Observations()[l.Backend].Err; exhaustion.NoPorts(err) {
		return conflict("%s has its new data, but %s has no free port to query it; %s", l.Backend, s.deps.Member, exhaustion.PortsAdvice(s.deps.Member))
	} else if err != nil {
		why = "the members cannot query it: " + oneLine(Brief(err.Error()))
	}
	return conflict("%s has its new data, but after %v %s; check its server log, listen_addresses and pg_hba.conf. %s",
		l.Backend, rebuiltWait, why, joinAgain(l.Backend))
}

// reinstalledVerb is the forwarded request for Deps.Reinstalled.
const reinstalledVerb = "reinstalled"

// reinstalled returns the result of Deps.Reinstalled on a member. If that does not respond, rebuiltWait still applies.
func (d *Deps) reinstalled(ctx context.Context, member string) string {
	if d.Reinstalled == nil {
		return ""
	}
	sign, _ := askAgent(ctx, d, member, reinstalledVerb, func(context.Context) (string, error) { return d.Reinstalled(), nil }, reportTimeout)
	return sign
}

// joinAgain returns the advice for a server that has lost its configuration.
func joinAgain(node string) string {
	return "A rebuild keeps the server's own configuration files. If PostgreSQL was reinstalled, run pgproxy leave on the host of " + node + ", and then pgproxy join"
}

func (s *Server) proposeRecovery(ctx context.Context, r *request, o nodeRequest) (cluster.State, bool, error) {
	state := s.deps.Cluster.State()
	if err := mayBegin(planned.View{State: state}, planned.Change{Kind: planned.Rebuild}); err != nil {
		return cluster.State{}, false, err
	}
	c := cluster.Command{Kind: cluster.KindRecover, Backend: o.Node, InPlace: o.InPlace, FromPrimary: o.FromPrimary}
	// Wait for the backend's agent only if the cluster state allows the rebuild. Otherwise let propose reject
	// the command, because its error is more helpful than one about a missing agent.
	if _, err := cluster.Apply(*state, c); err == nil {
		b := state.Backend(o.Node)
		if err := s.awaitAgents(ctx, b); err != nil {
			return cluster.State{}, false, err
		}
		if sign := s.deps.reinstalled(ctx, b.Agent); sign != "" {
			return cluster.State{}, false, conflict("no member could reach %s after a rebuild, because %s; nothing was changed. %s", b.Name, sign, joinAgain(b.Name))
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
