package pcp

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TakeoverPlan describes what a takeover would do.
type TakeoverPlan struct {
	Member string   `json:"member"`
	Off    []string `json:"off"`            // members whose hosts must be switched off, except for Standbys
	Loss   string   `json:"loss,omitempty"` // acknowledged commits that may be lost; empty if there are none
	// Standbys lists the members of Off whose standbys are not ahead. Only their pgproxy must be stopped.
	Standbys []string `json:"standbys,omitempty"`
	// Stopped is the refusal that only --ignore-stopped overrides: a stopped server on a running host may have more WAL.
	Stopped string `json:"stopped,omitempty"`
	// Effects lists the other consequences as sentences.
	Effects []string `json:"effects,omitempty"`
}

// NewTakeoverPlan returns the plan for a takeover by member that continues the cluster state s.
func NewTakeoverPlan(member string, off []string, loss string, s *cluster.State) TakeoverPlan {
	p := TakeoverPlan{Member: member, Off: off, Loss: loss}
	own := s.BackendOf(member)
	if own == nil {
		return p
	}
	add := func(applies bool, effect string) {
		if applies {
			p.Effects = append(p.Effects, effect)
		}
	}
	standby := own.Name != s.LastPrimary()
	add(s.Restore != nil, "A restore is under way, so no server is the primary until you end it.")
	add(!standby && s.Restore == nil, own.Name+" stays the primary.")
	add(standby && s.Restore == nil, own.Name+" becomes the primary, unless the current primary still responds.")
	add(standby && own.Status == cluster.StatusDetached, own.Name+" is attached.")
	add(standby && s.FailoverOff, "Automatic failover is turned on.")
	add(s.Guarantee != nil && s.Guarantee.Rule.Strict, "Strict replication is suspended: until a standby returns, commits exist only on "+own.Name+".")
	add(s.Guarantee == nil && s.Sync.Method != cluster.SyncNone, "You manage synchronous_standby_names, so commits wait until you reset it on "+own.Name+".")
	add(standby && len(s.Logical.Names()) > 0 && !s.Shares(s.LastPrimary(), own.Name),
		"These logical slots are lost if "+own.Name+" has no ready copy, and always with --accept-loss: "+strings.Join(s.Logical.Names(), ", ")+".")
	add(s.Paused != nil, "The cluster stays paused until you run pgproxy resume.")
	if standby && loss != "" && s.Restore == nil {
		p.Effects = append(p.Effects, describeAcceptedLoss(s, own.Name)...)
	}
	return p
}

// takeoverRequest is the body of the takeover command.
type takeoverRequest struct {
	AcceptLoss    bool `json:"accept_loss,omitempty"`
	IgnoreStopped bool `json:"ignore_stopped,omitempty"`
}

// planTakeover responds with the consequences of a takeover, and changes nothing.
func (s *Server) planTakeover(ctx context.Context, r *request) error {
	plan, err := s.deps.PlanTakeover(ctx)
	if err != nil {
		return conflict("%v; nothing was changed", err)
	}
	return r.out.value(plan)
}

// takeover makes this member the only voter, and waits until the primary accepts commits.
func (s *Server) takeover(ctx context.Context, r *request) error {
	var q takeoverRequest
	if err := r.decode(&q); err != nil {
		return err
	}
	takeOver := s.deps.Takeover
	if q.IgnoreStopped && s.deps.TakeoverIgnoringStopped != nil {
		takeOver = s.deps.TakeoverIgnoringStopped
	}
	if err := takeOver(ctx, q.AcceptLoss, r.ordered().Sentence()); err != nil {
		return conflict("%v", err)
	}
	const advice = "Start the other hosts one at a time, and wait until pgproxy watchdog shows each as a follower"
	limit := time.Now().Add(promoteWait)
	var send func(*cluster.State) (bool, error)
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		if !time.Now().Before(s.deps.LeaseEnd()) && time.Now().Before(limit) {
			return false, nil
		}
		if send == nil {
			send = s.eventSender(r, epochBeforeTakeover(state))
		}
		if _, err := send(state); err != nil {
			return true, err
		}
		switch {
		case !s.deps.Managed || state.BackendOf(s.deps.Member) == nil:
			return true, r.out.end("%s has taken over; pgproxy does not promote a server here. %s", s.deps.Member, advice)
		case state.Restore != nil:
			return true, r.out.end("%s has taken over; now accept or cancel the restore on %s. If that host is lost, "+
				"run pgproxy restore cancel --host-is-lost. %s", s.deps.Member, state.Restore.Backend, advice)
		case s.acceptsCommits(state):
			return true, r.out.end("%s has taken over, and %s is the primary on timeline %d. %s", s.deps.Member, state.Primary, state.Timeline, advice)
		case time.Now().After(limit):
			return true, fmt.Errorf("%s has taken over, but no primary accepts commits after %v; see pgproxy status", s.deps.Member, promoteWait)
		}
		return false, nil
	})
}

// epochBeforeTakeover returns the epoch that precedes the event of the last takeover.
func epochBeforeTakeover(s *cluster.State) uint64 {
	for _, e := range slices.Backward(s.Events) {
		if e.Kind == cluster.EventTakeover {
			return e.Epoch - 1
		}
	}
	return s.Epoch
}

// acceptsCommits reports whether the primary is running and pgproxy makes its commits wait for no lost standby.
func (s *Server) acceptsCommits(state *cluster.State) bool {
	b := state.UpPrimary()
	if b == nil || state.Operation != nil {
		return false
	}
	o := s.deps.Observations()[b.Name]
	if !o.Ready || o.Role != cluster.RolePrimary {
		return false
	}
	g := state.Guarantee
	if g == nil {
		return true
	}
	if len(g.Standbys) > 0 {
		return state.NotDown(g.Names()) >= g.Num
	}
	return o.SyncNames == ""
}

// rejoin gives up this member's part of a split cluster.
func (s *Server) rejoin(ctx context.Context, r *request) error {
	if err := s.deps.Rejoin(ctx); err != nil {
		return conflict("%v; nothing was changed", err)
	}
	return r.out.end("%s has left its part of the cluster, and joins the other part when all members of this part have left", s.deps.Member)
}

// Question returns the consequences of the takeover, followed by the question that confirms it.
func (p TakeoverPlan) Question() string {
	loss := "No acknowledged commit is lost."
	if p.Loss != "" {
		loss = "ACKNOWLEDGED COMMITS MAY BE LOST: " + p.Loss + "."
	}
	var compared, done []string
	if off := slices.DeleteFunc(slices.Clone(p.Off), func(m string) bool { return slices.Contains(p.Standbys, m) }); len(off) > 0 {
		done = append(done, "switched off "+strings.Join(off, " and "))
	}
	if on := strings.Join(p.Standbys, " and "); on != "" {
		compared = append(compared, "The server on "+p.Member+" has all WAL that is on "+on+".")
		done = append(done, "stopped pgproxy on "+on)
	}
	lines := slices.Concat([]string{p.Member + " continues the cluster without " + strings.Join(p.Off, " and ") + "."}, p.Effects, compared, []string{
		loss, "A takeover while another member or primary is running can result in two primaries.", "Have you " + strings.Join(done, ", and ") + "?",
	})
	return strings.Join(lines, "\n")
}

// PlanTakeover returns the consequences of Takeover, or the reason why it would be refused.
func (c *Client) PlanTakeover(ctx context.Context) (plan TakeoverPlan, err error) {
	_, err = c.fetch(ctx, http.MethodPost, "takeover/plan", struct{}{}, &plan)
	return plan, err
}

// Takeover makes the member continue the cluster without the other members, which must not run. It passes
// the events to fn, and returns when the primary accepts commits.
func (c *Client) Takeover(ctx context.Context, acceptLoss bool, fn func(Event) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "takeover", takeoverRequest{AcceptLoss: acceptLoss}, fn)
}

// TakeoverIgnoringStopped is like Takeover, but gives up the WAL that TakeoverPlan.Stopped describes.
func (c *Client) TakeoverIgnoringStopped(ctx context.Context, acceptLoss bool, fn func(Event) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "takeover", takeoverRequest{AcceptLoss: acceptLoss, IgnoreStopped: true}, fn)
}

// Rejoin makes the member give up its part of a split cluster and join the other part.
func (c *Client) Rejoin(ctx context.Context) (string, error) {
	return c.command(ctx, "watchdog/rejoin", struct{}{})
}
