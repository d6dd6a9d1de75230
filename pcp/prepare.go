package pcp

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// checkpointsVerb is the forwarded request for Deps.Checkpoints.
	checkpointsVerb = "checkpoints"
	// leastPauseLimit is the pause that a planned change may always cause, however short hold.timeout is.
	leastPauseLimit = 30 * time.Second
	// handOverTime is the part of a pause that does not depend on the load.
	handOverTime = time.Second
	// catchUpPatience is how long a target's distance from the primary may fail to shrink before the wait for it ends.
	catchUpPatience = 5 * time.Second
	// farBehind is the number of missing bytes from which a target that receives no WAL is refused.
	farBehind = 64 << 20
)

// pauseLimit returns the longest expected pause with which a planned change proceeds by default.
func (d *Deps) pauseLimit() time.Duration {
	if d.HoldTimeout == nil {
		return leastPauseLimit
	}
	return max(d.HoldTimeout(), leastPauseLimit)
}

// checkpoints waits briefly for the checkpoints of this host's server.
func (d *Deps) checkpoints(ctx context.Context) cluster.Checkpoints {
	ctx, cancel := context.WithTimeout(ctx, followInterval)
	defer cancel()
	return d.Checkpoints(ctx)
}

// workReporter streams the progress of the servers' long work.
type workReporter struct {
	deps *Deps
	send func(Event) error
	at   time.Time // of the last lines
	// advanced is when the wait began, or when work was last seen to advance.
	advanced time.Time
}

func (s *Server) newWorkReporter(send func(Event) error) *workReporter {
	return &workReporter{deps: &s.deps, send: send, at: time.Now(), advanced: time.Now()}
}

func (w *workReporter) say(node, kind, text string) error {
	return w.send(Event{At: time.Now(), Epoch: w.deps.Cluster.State().Epoch, Backend: node, Node: node, Kind: kind, Text: text})
}

// report sends a line for each busy server, at most once per keepAliveInterval.
func (w *workReporter) report(ctx context.Context, state *cluster.State) error {
	if time.Since(w.at) < keepAliveInterval {
		return nil
	}
	reports, _ := w.deps.reports(ctx) // Without a leader there is no progress to show.
	if w.at = time.Now(); cluster.Reports(reports).Advancing(state, w.at) {
		w.advanced = w.at
	}
	for _, b := range state.Backends {
		if text := agentReport(reports, b.Agent, b.Name).DescribeWork(); text != "" {
			if err := w.say(b.Name, "progress", text); err != nil {
				return err
			}
		}
	}
	return nil
}

// expectedPause is the pause of a planned change, with its largest part. It is zero if the pause is unknown.
type expectedPause struct {
	movesDisk bool // length lacks the time for moving a DRBD disk, which cannot be measured in advance
	length    time.Duration
	cause     string
}

// include accounts for work that takes d, and runs at the same time as the other work.
func (p *expectedPause) include(d time.Duration, what string) {
	if length := (d + handOverTime).Round(time.Second); length > p.length {
		p.length, p.cause = length, fmt.Sprintf("%s takes about %v", what, d.Round(time.Second))
	}
}

// String returns the sentence for a plan.
func (p expectedPause) String() string {
	text := fmt.Sprintf("the expected pause of writes is %v", p.length)
	if p.movesDisk {
		text += " plus the time to move the DRBD disk and start the server on it"
	}
	if p.length >= cluster.LongReplay {
		text += ", because " + p.cause
	}
	return text
}

// preparation does the slow work of a planned change while clients are still served. It changes no role or setting.
type preparation struct {
	*workReporter
	s *Server
	r *request

	target    string        // the standby that must have all WAL; empty for a restart in place
	promote   bool          // true if clients also wait until the target has replayed that WAL
	afterward time.Duration // what the change itself adds to the pause
	limit     time.Duration
	accept    bool // true if the pause may exceed limit
}

func (s *Server) newPreparation(r *request, target string, accept bool, send func(Event) error) *preparation {
	return &preparation{workReporter: s.newWorkReporter(send), s: s, r: r, target: target, promote: true, limit: s.deps.pauseLimit(), accept: accept}
}

// run lets the target catch up, and the primary write its changed pages. It returns an error if the pause would be too long.
func (p *preparation) run(ctx context.Context) (expected expectedPause, err error) {
	state := p.deps.Cluster.State()
	primary, target := state.UpPrimary(), state.Backend(p.target)
	switch {
	case p.deps.Checkpoints == nil || primary == nil:
		return expectedPause{}, nil
	case target != nil && state.Shares(primary.Name, target.Name):
		target, expected.movesDisk = nil, true
	case target != nil:
		err = p.awaitTarget(ctx, primary, target, &expected)
	}
	var c cluster.Checkpoints
	if err == nil {
		c, err = p.awaitCheckpoints(ctx, primary)
	}
	if err != nil || !c.Done {
		return expectedPause{}, err
	}
	expected.include(c.Last, "a checkpoint on "+primary.Name)
	if target != nil && p.promote {
		err := p.follow(ctx, primary, func(reports cluster.Reports) (bool, error) {
			l := cmp.Or(agentReport(reports, target.Agent, target.Name), new(cluster.Local))
			if l.ReplayJustSlowed() {
				return false, nil
			}
			expected.include(l.ReplayTime, "the replay of the WAL on "+target.Name)
			return true, nil
		})
		if err != nil {
			return expectedPause{}, err
		}
	}
	if expected.length += p.afterward; expected.length > p.limit && !p.accept {
		return expected, conflict("%v; the limit is %v, so try again under less load, or use --accept-pause", expected, p.limit)
	}
	return expected, nil
}

// follow calls check until it returns true, and shows the progress. It ends early if writes fail, because the change may be
// the remedy, and a checkpoint on a full disk would crash the server.
func (p *preparation) follow(ctx context.Context, primary *cluster.Backend, check func(cluster.Reports) (bool, error)) error {
	return p.s.follow(ctx, p.r, func(state *cluster.State) (bool, error) {
		reports, err := p.deps.awaitReports(ctx)
		switch l := agentReport(reports, primary.Agent, primary.Name); {
		case err != nil:
			return true, err
		case state.Operation != nil || state.Primary != primary.Name:
			return true, conflict("another change of the primary has begun")
		case state.Outage != nil || l != nil && l.Storage != "":
			return true, nil
		}
		if err := p.report(ctx, state); err != nil {
			return true, err
		}
		return check(reports)
	})
}

// awaitTarget waits while the target's replay comes closer to the primary. It adds the time for the WAL that the target
// has yet to receive to expected.
func (p *preparation) awaitTarget(ctx context.Context, primary, target *cluster.Backend, expected *expectedPause) error {
	// written and received are the positions of the two servers at the time since, when their distance was least.
	var written, received cluster.LSN
	least, since := cluster.LSN(math.MaxUint64), time.Now()
	return p.follow(ctx, primary, func(reports cluster.Reports) (bool, error) {
		from, to := agentReport(reports, primary.Agent, primary.Name), agentReport(reports, target.Agent, target.Name)
		if from == nil || to == nil || from.End == 0 || to.Replayed == 0 {
			return time.Since(since) >= catchUpPatience, nil // The operation names a server that does not respond.
		}
		if to.Replayed >= from.End || written != 0 && to.Replayed >= written && to.ReplayTime < handOverTime {
			return true, nil
		}
		if distance := from.End - to.Replayed; distance < least {
			least, since, written, received = distance, time.Now(), from.End, to.End
		}
		switch missing := max(from.End, to.End) - to.End; {
		case time.Since(since) < catchUpPatience:
			return false, nil
		case to.End >= written:
		case to.End > received:
			seconds := time.Since(since).Seconds() * float64(missing) / float64(to.End-received)
			expected.include(time.Duration(min(seconds, maxWait.Seconds()))*time.Second, "sending the WAL to "+target.Name)
		case missing > farBehind && !p.accept:
			return true, conflict("%s lags by more than %d MB and receives no WAL; see pgproxy health, or use --accept-pause", target.Name, farBehind>>20)
		}
		return true, nil
	})
}

// awaitCheckpoints has the primary repeat its checkpoint. The result is not Done if writes fail.
func (p *preparation) awaitCheckpoints(ctx context.Context, primary *cluster.Backend) (c cluster.Checkpoints, err error) {
	err = p.follow(ctx, primary, func(cluster.Reports) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		if primary.Agent == p.deps.Member {
			c = p.deps.checkpoints(ctx)
		} else if err := p.deps.callMember(ctx, primary.Agent, checkpointsVerb, nil, &c); err != nil {
			return true, conflict("cannot run a checkpoint on %s: %v", primary.Name, err)
		}
		return c.Done, nil
	})
	if err == nil && c.Failed != "" {
		err = p.say(primary.Name, "pause_unknown", "the pause may be longer than expected: "+oneLine(c.Failed))
	}
	return c, err
}

// prepareSwitchover does the slow work of the switchover o.
func (s *Server) prepareSwitchover(ctx context.Context, r *request, o nodeRequest) (expectedPause, error) {
	expected, err := s.newPreparation(r, o.Node, o.AcceptPause, r.sendEvent).run(ctx)
	if err != nil {
		return expected, fmt.Errorf("%w; nothing was changed", err)
	}
	return expected, nil
}

func (r *request) sendEvent(e Event) error { return r.out.item(e) }

// preparePromote responds with the expected pause of a switchover.
func (s *Server) preparePromote(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	if s.recoveringPrimary(ctx) != nil {
		return r.out.endUnchanged("the primary is in crash recovery, and will be stopped")
	}
	if err := s.checkPromote(ctx, o); err != nil {
		return err
	}
	expected, err := s.prepareSwitchover(ctx, r, o)
	if err != nil {
		return err
	}
	if expected.length == 0 {
		return r.out.endUnchanged("the pause of writes cannot be estimated now")
	}
	return r.out.endUnchanged("%v", expected)
}

// PrepareSwitchover runs checkpoints and lets node catch up, and returns a sentence with the expected pause of a switchover.
// It fails if Switchover would refuse that pause.
func (c *Client) PrepareSwitchover(ctx context.Context, node string, acceptPause bool, fn func(Event) error) (string, error) {
	return c.PrepareSwitchoverWith(ctx, node, SwitchoverOptions{AcceptPause: acceptPause}, fn)
}

// PrepareSwitchoverWith is like PrepareSwitchover, with the options of the switchover.
func (c *Client) PrepareSwitchoverWith(ctx context.Context, node string, o SwitchoverOptions, fn func(Event) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "promote/prepare", nodeRequest{Node: node, AcceptPause: o.AcceptPause, AcceptDefects: o.AcceptDefects}, fn)
}
