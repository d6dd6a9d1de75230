package pcp

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/pgproxy/pgproxy/internal/planned"
)

// view returns the input of package planned. Without reports, it returns the rest together with the error.
func (d *Deps) view(ctx context.Context) (planned.View, error) {
	reports, err := d.awaitReports(ctx)
	return planned.View{Now: time.Now(), State: d.Cluster.State(), Reports: reports, Observed: d.Observations()}, err
}

// mayBegin returns an error if c must not begin now.
func mayBegin(v planned.View, c planned.Change) error {
	if why := v.Obstacle(c); why != "" {
		return conflict("%s; nothing was changed", why)
	}
	return nil
}

// LeavePlan describes what the cluster needs before a host can leave it.
type LeavePlan struct {
	// Successor is the standby that should replace the host's server. It is empty if that is not the primary, or if no
	// standby is ready.
	Successor string `json:"successor,omitempty"`
	Obstacle  string `json:"obstacle,omitempty"` // why the host must not leave now
}

type leaveRequest struct {
	Node string `json:"node,omitempty"`
}

func (s *Server) planLeave(ctx context.Context, r *request) error {
	var o leaveRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	v, err := s.deps.view(ctx)
	if err != nil {
		return err
	}
	var plan LeavePlan
	if o.Node != "" && o.Node == v.State.Primary {
		v.Slots, _ = s.deps.currentSlots(ctx) // after an error, the recorded slots count
		plan.Successor = v.Successor(nil)
	}
	plan.Obstacle = v.Obstacle(planned.Change{Kind: planned.Leave})
	return r.out.value(plan)
}

// PlanLeave returns the plan for the host whose server is node. That is empty for a host without a server.
func (c *Client) PlanLeave(ctx context.Context, node string) (plan LeavePlan, err error) {
	if _, err = c.fetch(ctx, http.MethodPost, "leave/plan", leaveRequest{Node: node}, &plan); isUnknownRequest(err) {
		err = errors.New("this member still runs an earlier release; restart the service pgproxy first")
	}
	return plan, err
}
