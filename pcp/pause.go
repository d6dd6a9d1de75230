package pcp

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// pauseRequest is the body of the pause command.
type pauseRequest struct {
	Wait float64 `json:"wait_seconds,omitempty"` // seconds to wait for transactions on the primary; 0 does not wait
	For  float64 `json:"for_seconds,omitempty"`  // planned duration of the pause in seconds
}

const (
	// pauseInterval is how often pause checks for transactions that still run through this member.
	pauseInterval = 20 * time.Millisecond
	// pauseReportInterval is how often pause fetches the other members' reports from the leader. With the
	// default lease, members report four times a second.
	pauseReportInterval = 200 * time.Millisecond
)

// pause stops new transactions from starting on the primary. It responds when the pause is in effect on all
// members that are connected to the leader, and after waiting for running transactions if the request asks
// for that.
func (s *Server) pause(ctx context.Context, r *request) error {
	var o pauseRequest
	if err := r.decode(&o); err != nil {
		return err
	}
	wait := time.Duration(o.Wait * float64(time.Second))
	if o.Wait < 0 || wait > 24*time.Hour {
		return httpErrorf(http.StatusBadRequest, "invalid wait_seconds %g: must be 0 to 86400", o.Wait)
	}
	expected, err := expectedEnd(o.For)
	if err != nil {
		return err
	}
	if s.deps.HasNoBackends() {
		return httpErrorf(http.StatusConflict, "the cluster main has no backends, and pausing it would not pause the other clusters")
	}
	before := s.deps.Cluster.State().Paused
	next, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindPause, Until: expected})
	if err != nil {
		return err
	}
	word := "paused"
	if before != nil {
		word = "paused since " + next.Paused.Since.UTC().Format(time.DateTime) + " UTC"
	}
	running, err := s.awaitPause(ctx, r, next.Epoch, wait)
	if err == nil && running.total() > 0 {
		err = s.sendRunning(ctx, r)
	}
	switch {
	case err != nil:
		return err
	case len(running) == 0:
		return r.out.endWith(Effect{Changed: &changed}, "%s; nothing runs on the primary", word)
	case wait > 0:
		return conflict("%s, but after %v %s", word, wait, running)
	}
	return r.out.endWith(Effect{Changed: &changed}, "%s; %s", word, running)
}

// pauseProgress is the stream item of the pause command. It lists the sessions that still run on the primary.
type pauseProgress struct {
	Running []Session `json:"running"`
}

// sendRunning streams the list of sessions that still have a transaction or statement running on the primary.
func (s *Server) sendRunning(ctx context.Context, r *request) error {
	primary := s.deps.Cluster.State().Primary
	all, _ := s.deps.ClusterSessions(ctx)
	all = slices.DeleteFunc(all, func(c Session) bool { return c.OnPrimary(primary) == 0 })
	return r.out.item(pauseProgress{all})
}

// stillRunning maps a member's name to the number of its transactions on the primary.
// Members without such transactions are left out.
type stillRunning map[string]int

// total returns the sum of the counts.
func (r stillRunning) total() (n int) {
	for _, running := range r {
		n += running
	}
	return n
}

func (r stillRunning) String() string {
	total := r.total()
	var through []string
	for _, member := range slices.Sorted(maps.Keys(r)) {
		through = append(through, fmt.Sprintf("%d through %s", r[member], member))
	}
	what := fmt.Sprintf("%d transactions are still running", total)
	if total == 1 {
		what = "1 transaction is still running"
	}
	return what + " on the primary: " + strings.Join(through, ", ")
}

// awaitPause waits until the pause is in effect on all members that are connected to the leader. It then
// waits until no transaction runs on the primary or wait has elapsed, and returns the remaining transactions.
// epoch is the version of the cluster state that recorded the pause.
func (s *Server) awaitPause(ctx context.Context, r *request, epoch uint64, wait time.Duration) (stillRunning, error) {
	tick := time.NewTicker(pauseInterval)
	defer tick.Stop()
	began := time.Now()
	var others stillRunning
	var late []string // members that have not confirmed the pause yet
	sent := false
	for alive, asked := began, (time.Time{}); ; {
		state := s.deps.Cluster.State()
		if state.Epoch >= epoch && state.Paused == nil {
			return nil, conflict("the pause was ended by another resume command")
		}
		active, here := s.deps.Paused()
		if now := time.Now(); active && now.Sub(asked) >= pauseReportInterval {
			asked = now
			others, late = s.otherMembersPause(ctx, epoch)
		}
		if !active {
			late = []string{s.deps.Member}
		}
		running := maps.Clone(others)
		if here > 0 {
			if running == nil {
				running = make(stillRunning)
			}
			running[s.deps.Member] = here
		}
		now := time.Now()
		switch {
		case len(late) == 0 && (running.total() == 0 || now.Sub(began) >= wait):
			return running, nil
		case len(late) > 0 && now.Sub(began) > max(wait, commandTimeout):
			return nil, fmt.Errorf("paused, but %s did not confirm the pause within %v", strings.Join(late, ", "), max(wait, commandTimeout))
		}
		if !sent && len(late) == 0 {
			sent = true
			if err := s.sendRunning(ctx, r); err != nil {
				return nil, err
			}
		}
		if now.Sub(alive) >= keepAliveInterval {
			alive = now
			if err := r.out.keepAlive(); err != nil {
				return nil, err
			}
		}
		select {
		case <-ctx.Done():
			return nil, s.streamEnd(ctx, r)
		case <-tick.C:
		}
	}
}

// otherMembersPause returns how many transactions each other member still runs on the primary, and the
// members that have not confirmed the pause yet. Members that have lost contact with the leader are skipped:
// they have no lease, so they cannot use the primary.
func (s *Server) otherMembersPause(ctx context.Context, epoch uint64) (running stillRunning, late []string) {
	reports, err := s.deps.reports(ctx)
	if err != nil {
		return nil, []string{"the leader"}
	}
	running = make(stillRunning)
	for _, m := range s.deps.Watchdog().Members {
		r, reported := reports[m.Name]
		switch {
		case m.Name == s.deps.Member || m.Witness || m.State != stateLeader && m.State != stateFollower:
		case !reported: // a newly elected leader may have no report from this member yet
			late = append(late, m.Name)
		case r.Epoch < epoch || r.Pause == nil:
			late = append(late, m.Name)
		case r.Pause.Running > 0:
			running[m.Name] = r.Pause.Running
		}
	}
	return running, late
}

// resume ends the pause, which releases the queued statements.
func (s *Server) resume(ctx context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	paused := s.deps.Cluster.State().Paused
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindPause, Off: true})
	if err != nil {
		return err
	}
	if !changed {
		return r.out.endUnchanged("the cluster was not paused")
	}
	return r.out.end("resumed after %v", time.Since(paused.Since).Round(time.Second))
}

// Pause stops new transactions from starting on the primary, and waits up to wait for running ones. The pause
// stays in effect even if ctx is canceled or the connection is lost. fn is called with the sessions that are
// still running. expected is the planned duration of the pause, or 0 if unspecified.
func (c *Client) Pause(ctx context.Context, wait, expected time.Duration, fn func([]Session) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "pause", pauseRequest{Wait: wait.Seconds(), For: expected.Seconds()}, func(p pauseProgress) error { return fn(p.Running) })
}

// Resume ends a pause.
func (c *Client) Resume(ctx context.Context) (string, error) {
	return c.command(ctx, "resume", struct{}{})
}
