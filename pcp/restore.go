package pcp

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// RestoreState is what pgproxy restore needs to know about the cluster.
type RestoreState struct {
	// Node is the server that is being restored. It is empty if no restore is under way.
	Node string `json:"node,omitempty"`
	// Refusal is the reason why no restore can begin on the member's server.
	Refusal string `json:"refusal,omitempty"`
	// Primary is the last primary, and Up is true if it is in use.
	Primary  string `json:"primary"`
	Up       bool   `json:"up"`
	SystemID uint64 `json:"system_id"`
	Timeline uint32 `json:"timeline"`
	// Rebuild is true if the member's server is marked to be rebuilt.
	Rebuild bool `json:"rebuild,omitempty"`
	// Taken is the highest timeline number that is known to be in use.
	Taken uint32 `json:"taken"`
	// Written and Archived are the furthest WAL positions on Timeline that the members know to be written and archived.
	Written  cluster.LSN `json:"written,omitempty"`
	Archived cluster.LSN `json:"archived,omitempty"`
	// Archive describes the problems of the WAL archive.
	Archive []string `json:"archive,omitempty"`
}

type restoreRequest struct {
	Step string `json:"step"`
}

var restoreSteps = map[string]cluster.Command{
	"begin":   {Kind: cluster.KindBeginRestore},
	"discard": {Kind: cluster.KindDiscardRestore},
	"accept":  {Kind: cluster.KindAcceptRestore},
	"cancel":  {Kind: cluster.KindCancelRestore},
	"abandon": {Kind: cluster.KindCancelRestore, Forced: true},
}

// Restore records a step of pgproxy restore, and returns the resulting state. The step "show" changes nothing. Only that
// command may use the other steps, because they rely on what it has done to the server's files.
func (c *Client) Restore(ctx context.Context, step string) (state RestoreState, err error) {
	_, err = c.fetch(ctx, http.MethodPost, "restore", restoreRequest{step}, &state)
	return state, err
}

func (s *Server) restore(ctx context.Context, r *request) error {
	var o restoreRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	c, changes := restoreSteps[o.Step]
	switch {
	case !changes && o.Step != "show":
		return httpErrorf(http.StatusBadRequest, "a restore has no step %q", o.Step)
	case !r.onSocket():
		return conflict("a restore works only through the member's Unix socket")
	}
	if err := s.requireQuorum(ctx); err != nil {
		return err
	}
	reports, err := s.deps.awaitReports(ctx)
	if err != nil {
		return err
	}
	state := s.deps.Cluster.State()
	own := state.BackendOf(s.deps.Member)
	if own == nil || !s.deps.Managed {
		return conflict("pgproxy does not manage a server on %s", s.deps.Member)
	}
	if changes {
		c.Backend, c.Expect = own.Name, state.Epoch
		if err := completeRestoreStep(state, reports, &c); err != nil {
			return err
		}
		next, _, err := s.propose(ctx, r, c)
		if err != nil {
			return err
		}
		state = &next
	}
	return r.out.value(restoreStateOf(state, reports, own.Name))
}

// completeRestoreStep checks c against the report of the restored server's agent, and adds what that report shows.
func completeRestoreStep(state *cluster.State, reports cluster.Reports, c *cluster.Command) error {
	if state.Restore == nil || c.Kind != cluster.KindAcceptRestore && !c.Forced {
		return nil
	}
	b := state.Backend(state.Restore.Backend)
	switch l := agentReport(reports, b.Agent, b.Name); {
	case c.Forced && l != nil:
		return conflict("the host of %s is not lost: cancel the restore there", b.Name)
	case c.Forced:
		c.Backend = b.Name
	case l == nil || !l.WasPrimary || !l.Clean:
		return conflict("the agent of %s does not report a promoted server that was shut down", b.Name)
	default:
		c.SystemID, c.Timeline, c.History = l.SystemID, l.Timeline, l.History
	}
	return nil
}

func restoreStateOf(s *cluster.State, reports cluster.Reports, own string) RestoreState {
	shown := RestoreState{Primary: s.LastPrimary(), Up: s.UpPrimary() != nil, SystemID: s.SystemID, Timeline: s.Timeline, Taken: s.Timeline}
	shown.Rebuild = s.Backend(own).Rebuild
	if s.Restore != nil {
		shown.Node = s.Restore.Backend
	}
	if _, err := cluster.Apply(*s, cluster.Command{Kind: cluster.KindBeginRestore, Backend: own, At: time.Now()}); err != nil {
		shown.Refusal = cmp.Or(errors.Unwrap(err), err).Error()
	}
	for _, r := range reports {
		for timeline := range cmp.Or(r.Local, new(cluster.Local)).ForeignTimelines {
			shown.Taken = max(shown.Taken, timeline)
		}
	}
	shown.Written, shown.Archived = knownWAL(s, reports)
	for _, p := range s.Problems {
		if strings.HasPrefix(p.Kind.String(), "archive_") {
			shown.Archive = append(shown.Archive, p.Backend+": "+p.Text())
		}
	}
	return shown
}

// knownWAL returns the values of RestoreState.Written and Archived.
func knownWAL(s *cluster.State, reports cluster.Reports) (written, archived cluster.LSN) {
	if written = s.Marks.Replicated; len(s.History) > 0 {
		written = max(written, s.History[len(s.History)-1].End)
	}
	for _, r := range reports {
		l := cmp.Or(r.Local, new(cluster.Local))
		if l.SystemID == s.SystemID && l.Timeline == s.Timeline {
			written = max(written, l.End)
		}
		// An agent keeps this position when its server's files are lost.
		sameSystem := l.SystemID == 0 || l.SystemID == s.SystemID
		if l.Archived != nil && l.Archived.Timeline == s.Timeline && sameSystem {
			archived = max(archived, l.Archived.To)
		}
	}
	return written, archived
}
