package pcp

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

const (
	// defectsVerb is the forwarded request for Deps.Defects.
	defectsVerb = "defects"
	// defectsTimeout limits a member's work on that request.
	defectsTimeout = 5 * time.Second
)

// view returns the input of package planned. Without reports, it returns the rest together with the error.
func (d *Deps) view(ctx context.Context) (planned.View, error) {
	reports, err := d.awaitReports(ctx)
	return planned.View{Now: time.Now(), State: d.Cluster.State(), Reports: reports, Observed: d.Observations()}, err
}

// checkedView is like settledView, but has the agents check their servers now. Their reports can be a minute old, and would miss
// both a new defect and a repair.
func (d *Deps) checkedView(ctx context.Context) (v planned.View, err error) {
	var found sync.Map
	var asked sync.WaitGroup
	for _, b := range d.Cluster.State().Backends {
		if b.Agent != "" && !b.DownOrDetached() {
			asked.Go(func() {
				if defects, err := askAgent(ctx, d, b.Agent, defectsVerb, d.Defects, defectsTimeout); err == nil {
					found.Store(b.Agent, defects)
				}
			})
		}
	}
	asked.Wait()
	v, err = d.settledView(ctx)
	for member, r := range v.Reports {
		if defects, ok := found.Load(member); ok && r.Local != nil {
			r.Local = new(*r.Local)
			r.Local.Readiness = &cluster.Readiness{Defects: defects.([]cluster.Defect)}
			v.Reports[member] = r
		}
	}
	return v, err
}

// settledView is like view, but gives a member time to report that its pgproxy restart has ended.
func (d *Deps) settledView(ctx context.Context) (v planned.View, err error) {
	v, err = d.view(ctx)
	if v.RunningRestart() != "" {
		_ = outlastElection(ctx, d.Timers.CatchUpWait(), func() bool { v, err = d.view(ctx); return v.RunningRestart() == "" })
	}
	return v, err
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
	Node          string `json:"node,omitempty"`
	AcceptDefects bool   `json:"accept_defects,omitempty"`
}

func (s *Server) planLeave(ctx context.Context, r *request) error {
	var o leaveRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	look, hasPrimary := s.deps.settledView, o.Node != "" && o.Node == s.deps.Cluster.State().Primary
	if hasPrimary {
		look = s.deps.checkedView
	}
	v, err := look(ctx)
	if err != nil {
		return err
	}
	var plan LeavePlan
	if hasPrimary {
		v.Slots, _ = s.deps.currentSlots(ctx) // after an error, the recorded slots count
		plan.Successor = v.Successor(nil)
	}
	plan.Obstacle = v.Obstacle(planned.Change{Kind: planned.Leave, Target: plan.Successor, AcceptDefects: o.AcceptDefects})
	return r.out.value(plan)
}

// PlanLeave returns the plan for the host whose server is node. That is empty for a host without a server.
func (c *Client) PlanLeave(ctx context.Context, node string, acceptDefects bool) (plan LeavePlan, err error) {
	_, err = c.fetch(ctx, http.MethodPost, "leave/plan", leaveRequest{Node: node, AcceptDefects: acceptDefects}, &plan)
	return plan, err
}
