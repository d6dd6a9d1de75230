package pcp

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

const (
	// rehearseVerb is the forwarded request for Deps.Rehearse.
	rehearseVerb = "rehearse-upgrade"
	// DefaultMaxPause is the default of UpgradeOptions.MaxPause.
	DefaultMaxPause = 2 * time.Minute
	// stopAndStart is the part of the pause that a rehearsal does not measure.
	stopAndStart = 2 * time.Second
	// slowCopy is the amount of data above which the plan proposes to link a standby: ten minutes at 1 Gbit/s.
	slowCopy = 10 * 60 * 1e9 / 8
)

// UpgradeOptions is the body of the upgrade command.
type UpgradeOptions struct {
	Version       int     `json:"version"`
	MaxPause      float64 `json:"max_pause_seconds,omitempty"`
	SuspendStrict bool    `json:"suspend_strict,omitempty"`
	LoseSlots     bool    `json:"lose_slots,omitempty"`
	// AcceptPause allows a shutdown that makes the expected pause exceed MaxPause by more than hold.timeout and 30 s.
	AcceptPause bool `json:"accept_pause,omitempty"`
	// LinkStandby lets the first standby keep its table files. It then no longer has the old version.
	LinkStandby bool `json:"link_standby,omitempty"`
	// Rehearsal is UpgradePlan.Rehearsal. If it is empty or has expired, the hosts rehearse the upgrade again.
	Rehearsal string `json:"rehearsal,omitempty"`
}

func (o UpgradeOptions) maxPause() time.Duration {
	return cmp.Or(time.Duration(o.MaxPause*float64(time.Second)), DefaultMaxPause)
}

// UpgradePlan describes what the upgrade command would do.
type UpgradePlan struct {
	Rehearsal string   `json:"rehearsal"`
	From      int      `json:"from"`
	To        int      `json:"to"`
	Primary   string   `json:"primary"`
	Standbys  []string `json:"standbys"` // the first is promoted in a rollback, and is rebuilt first
	// CopyBytes is the size of the data that each standby must copy.
	CopyBytes uint64   `json:"copy_bytes,omitempty"`
	Pause     float64  `json:"pause_seconds"`
	Notes     []string `json:"notes"`
	// LinkStandby is true if the first standby is linked instead of rebuilt.
	LinkStandby bool `json:"link_standby,omitempty"`
	// Remaining is the work that the upgrade leaves to the operator, such as indexes to rebuild.
	Remaining []string `json:"remaining,omitempty"`
}

// upgradeItem is the stream item of the upgrade command. Exactly one field is set.
type upgradeItem struct {
	Plan  *UpgradePlan `json:"plan,omitempty"`
	Event *Event       `json:"event,omitempty"`
}

// PlanUpgrade rehearses a major upgrade of PostgreSQL on all hosts, and passes the progress to fn. It does not
// change the servers.
func (c *Client) PlanUpgrade(ctx context.Context, o UpgradeOptions, fn func(Event) error) (plan UpgradePlan, err error) {
	_, err = c.streamUpgrade(ctx, "upgrade/plan", o, &plan, fn)
	return plan, err
}

// Upgrade upgrades the primary, and waits until the standbys are rebuilt. It passes the progress to fn. If ctx is
// canceled or the connection is lost, the cluster completes the upgrade or rolls it back.
func (c *Client) Upgrade(ctx context.Context, o UpgradeOptions, fn func(Event) error) (string, error) {
	return c.streamUpgrade(ctx, "upgrade", o, new(UpgradePlan), fn)
}

func (c *Client) streamUpgrade(ctx context.Context, path string, o UpgradeOptions, plan *UpgradePlan, fn func(Event) error) (string, error) {
	return stream(ctx, c, http.MethodPost, path, o, func(item upgradeItem) error {
		if item.Plan != nil {
			*plan = *item.Plan
			return nil
		}
		return fn(*item.Event)
	})
}

func (d *Deps) rehearse(r cluster.UpgradeRequest) cluster.Rehearsal {
	if d.Rehearse == nil {
		return cluster.Rehearsal{Failed: "the member has no agent"}
	}
	return d.Rehearse(r)
}

// upgradeRun is one request to plan or run an upgrade.
type upgradeRun struct {
	s        *Server
	r        *request
	options  UpgradeOptions
	said     map[string]string // the last progress of each server
	shared   *cluster.Shared   // see cluster.Upgrade.Shared
	prepared bool              // see cluster.Operation.Prepared
}

func (run *upgradeRun) send(e Event) error { return run.r.out.item(upgradeItem{Event: &e}) }

// prepare does the slow work before the primary's shutdown, and adds that shutdown to the plan's pause.
func (run *upgradeRun) prepare(ctx context.Context, plan *UpgradePlan) error {
	p := run.s.newPreparation(run.r, plan.Standbys[0], run.options.AcceptPause, run.send)
	p.promote, p.afterward = false, time.Duration(plan.Pause)*time.Second-handOverTime
	p.limit += run.options.maxPause()
	expected, err := p.run(ctx)
	run.prepared, plan.Pause = expected.length > 0, max(plan.Pause, expected.length.Seconds())
	return err
}

// planUpgrade responds with the plan of an upgrade.
func (s *Server) planUpgrade(ctx context.Context, r *request) error {
	plan, err := (&upgradeRun{s: s, r: r}).plan(ctx)
	if err != nil {
		return err
	}
	if err := r.out.item(upgradeItem{Plan: &plan}); err != nil {
		return err
	}
	return r.out.endUnchanged("nothing was changed")
}

// upgrade begins an upgrade, and only watches it from then on.
func (s *Server) upgrade(ctx context.Context, r *request) error {
	run := &upgradeRun{s: s, r: r}
	plan, err := run.plan(ctx)
	if err != nil {
		return err
	}
	u := &cluster.Upgrade{Version: plan.To, MaxPause: run.options.maxPause(), Shared: run.shared}
	if plan.LinkStandby {
		u.Link = plan.Standbys[0]
	}
	begun, _, err := s.propose(ctx, r, cluster.Command{
		Kind: cluster.KindBegin, Operation: cluster.MajorUpgrade, Backend: plan.Primary, Target: plan.Standbys[0], Upgrade: u, Override: run.prepared,
	})
	if err != nil {
		return err
	}
	after, work := begun.Epoch-1, s.newWorkReporter(run.send)
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		for _, e := range eventsAfter(state, after) {
			if after = e.Epoch; r.out.item(upgradeItem{Event: new(newEvent(e))}) != nil {
				return true, errClientGone
			}
		}
		if state.Epoch < begun.Epoch {
			return false, nil
		}
		if err := errors.Join(run.sayTasks(ctx, state), work.report(ctx, state)); err != nil {
			return true, err
		}
		return run.result(ctx, state, plan, begun.Epoch)
	})
}

// result ends the response once the upgrade has been rolled back, or the standbys have been rebuilt.
func (run *upgradeRun) result(ctx context.Context, state *cluster.State, plan UpgradePlan, id uint64) (over bool, err error) {
	u := state.Upgrade
	switch {
	case u == nil || u.ID != id:
		return true, conflict("another command has taken over; see pgproxy history")
	case state.Upgrading() != nil:
		return false, nil
	case !u.Committed:
		return true, conflict("the upgrade was rolled back to PostgreSQL %d: %s", plan.From, u.Failed)
	case state.UpPrimary() == nil:
		return true, conflict("the upgrade is committed, but %s is not running; see pgproxy status", plan.Primary)
	}
	streaming := run.s.streamingStandbys(state)
	for _, name := range plan.Standbys {
		switch b := state.Backend(name); {
		case b == nil || slices.Contains(streaming, name):
		case b.Recovery != nil && b.Recovery.Failed != "":
			return true, conflict("%s runs PostgreSQL %d, but the rebuild of %s has failed and is being retried: %s", plan.Primary, plan.To, name, b.Recovery.Failed)
		default:
			return false, nil
		}
	}
	if done, err := run.sayRemaining(ctx, state, plan); !done {
		return err != nil, err
	}
	return true, run.r.out.end("the cluster runs PostgreSQL %d; take a new backup, and then run pgproxy upgrade finish on each host", plan.To)
}

// say streams the progress of a server, unless it is the same as before.
func (run *upgradeRun) say(node, text string) error {
	if text == "" || run.said[node] == text {
		return nil
	}
	run.said[node] = text
	return run.r.out.item(upgradeItem{Event: &Event{At: time.Now(), Epoch: run.s.deps.Cluster.State().Epoch, Backend: node, Node: node, Kind: "upgrade_progress", Text: text}})
}

// sayTasks streams the progress of the conversion and of the rebuilds.
func (run *upgradeRun) sayTasks(ctx context.Context, state *cluster.State) error {
	reports, _ := run.s.deps.reports(ctx) // Without a leader there is no progress to show.
	for _, b := range state.Backends {
		text := ""
		switch l := agentReport(reports, b.Agent, b.Name); {
		case l == nil:
		case l.Task == "convert", l.Task == cluster.TaskLink:
			text = l.Detail
		case l.Task == "rebuild", l.Task == cluster.TaskReplay:
			text = fmt.Sprintf("%s: %d%%", l.Task, int(l.Progress*10)*10)
		}
		if err := run.say(b.Name, text); err != nil {
			return err
		}
	}
	return nil
}

// plan decodes the request, checks the cluster, and has every host rehearse.
func (run *upgradeRun) plan(ctx context.Context) (plan UpgradePlan, err error) {
	o := &run.options
	if err := run.r.decode(o); err != nil {
		return plan, err
	}
	if o.Version <= 0 || o.MaxPause < 0 || o.MaxPause > (24*time.Hour).Seconds() {
		return plan, httpErrorf(http.StatusBadRequest, "want a major version such as 18, and a limit for the pause of at most a day")
	}
	run.said = make(map[string]string)
	o.Rehearsal = cmp.Or(o.Rehearsal, rand.Text())
	before, err := run.checkCluster(ctx)
	if err == nil {
		plan, err = run.rehearse(ctx, before)
	}
	if err == nil {
		err = run.prepare(ctx, &plan)
	}
	if err == nil { // A rehearsal takes a while.
		var now UpgradePlan
		if now, err = run.checkCluster(ctx); err == nil && (now.Primary != plan.Primary || !slices.Equal(now.Standbys, plan.Standbys)) {
			err = conflict("the servers have changed during the rehearsal")
		}
	}
	if err != nil {
		return plan, fmt.Errorf("%w; nothing was changed", err)
	}
	return plan, nil
}

// checkCluster returns the servers for the plan, or the reason why the cluster cannot be upgraded now.
func (run *upgradeRun) checkCluster(ctx context.Context) (plan UpgradePlan, err error) {
	d := &run.s.deps
	status := d.Status(ctx)
	v, noReports := d.view(ctx)
	state, obstacle := v.State, v.Obstacle(planned.Change{Kind: planned.Upgrade})
	strict := state.Guarantee != nil && state.Guarantee.Rule.Strict
	switch {
	case !state.FailsOver(d.Managed) || slices.ContainsFunc(state.Backends, func(b cluster.Backend) bool { return b.Agent == "" }):
		return plan, conflict("an upgrade needs failover.mode: managed and an agent for every server%s", pgupgrade.Manual)
	case state.Disk != nil:
		return plan, conflict("the server is on a DRBD disk%s", pgupgrade.Manual)
	case len(status.Watchdog.Members) < 3 || len(state.Backends) < 2:
		return plan, conflict("a rollback needs a standby and a majority without the primary's host; add a host or a witness%s", strings.Replace(pgupgrade.Manual, "; ", ", or ", 1))
	case obstacle != "":
		return plan, conflict("%s; see pgproxy status", obstacle)
	case strict && !run.options.SuspendStrict:
		return plan, conflict("failover.synchronous is strict, but no standby exists until one is rebuilt; --suspend-strict allows commits until then")
	}
	for _, p := range status.Problems {
		if !p.Note && p.Kind != "replay_slow" { // the preparation lets the standby replay
			return plan, conflict("pgproxy status reports a problem: %s", strings.TrimPrefix(cmp.Or(p.Node, p.Member)+": "+p.Text, ": "))
		}
	}
	plan = UpgradePlan{Rehearsal: run.options.Rehearsal, To: run.options.Version, Primary: state.Primary}
	if err = noReports; err == nil {
		plan.Standbys, err = rebuildOrder(v)
	}
	return plan, err
}

// rebuildOrder returns the standbys. The first is the one that a rollback promotes, and is rebuilt first.
func rebuildOrder(v planned.View) ([]string, error) {
	// With synchronous replication, only a standby that may confirm commits restores failover.
	confirms := func(s planned.Standby) bool {
		return v.State.Guarantee == nil || !v.State.Backend(s.Name).Preference.Async
	}
	names := []string{cmp.Or(v.Successor(confirms), v.Successor(nil))}
	for _, s := range v.Standbys() {
		if !s.Streams {
			return nil, conflict("%s is not streaming from %s; see pgproxy health", s.Name, v.State.Primary)
		}
		if s.Name != names[0] {
			names = append(names, s.Name)
		}
	}
	if names[0] == "" {
		return nil, conflict("a rollback needs a standby that may be promoted and is not delayed")
	}
	return names, nil
}

// rehearse waits for the rehearsals on all hosts, and completes the plan with their results.
func (run *upgradeRun) rehearse(ctx context.Context, plan UpgradePlan) (UpgradePlan, error) {
	// The primary's rehearsal does more than a standby's, so a result is valid only while the roles stay.
	request := cluster.UpgradeRequest{ID: plan.Rehearsal + " " + plan.Primary, Version: plan.To, LoseSlots: run.options.LoseSlots}
	results := make(map[string]cluster.Rehearsal)
	err := run.s.follow(ctx, run.r, func(state *cluster.State) (over bool, err error) {
		var failures []string
		over = true
		for _, b := range state.Backends {
			r := run.ask(ctx, b.Agent, request)
			if err := run.say(b.Name, r.Step); err != nil {
				return true, err
			}
			if r.Failed != "" {
				failures = append(failures, b.Name+": "+r.Failed)
			}
			over, results[b.Name] = over && r.Step == "", r
		}
		if over && len(failures) > 0 {
			return true, conflict("%s", strings.Join(failures, "; "))
		}
		return over, nil
	})
	if err == nil {
		err = run.agreeOnSettings(ctx, plan, results)
	}
	primary := results[plan.Primary]
	pause, limit := (primary.Pause + stopAndStart).Round(time.Second), run.options.maxPause()
	if err == nil && pause > limit {
		err = conflict("writes would wait about %v, but --max-pause is %v", pause, limit)
	}
	plan.From, plan.Pause, plan.Remaining = primary.From, pause.Seconds(), primary.Remaining
	plan.CopyBytes, plan.LinkStandby = primary.Bytes, run.options.LinkStandby
	plan.Notes = append([]string{
		"Until a standby is rebuilt, new commits have only one copy, there is no failover, and the primary serves all reads.",
		fmt.Sprintf("A failure or a conversion of more than %v returns to PostgreSQL %d with every commit.", limit, plan.From),
		fmt.Sprintf("That rollback may promote %s, and may empty unlogged tables.", plan.Standbys[0]),
	}, slices.Concat(plan.linkNotes(), primary.Notes)...)
	if run.shared != nil {
		plan.Notes = append(plan.Notes, "These shared settings change with the version: "+strings.Join(run.shared.Changed, ", ")+".")
	}
	return plan, err
}

// linkNotes returns the price of UpgradeOptions.LinkStandby, or proposes the option if the copy would be slow.
func (plan UpgradePlan) linkNotes() []string {
	switch {
	case plan.LinkStandby:
		return []string{fmt.Sprintf("Once %s is linked, it cannot return to PostgreSQL %d. If a check fails before that, it is rebuilt instead.", plan.Standbys[0], plan.From)}
	case plan.CopyBytes > slowCopy:
		return []string{fmt.Sprintf("The copy takes about %.0f minutes at 1 Gbit/s. With --link-standby, %s needs none, but gives up its data of PostgreSQL %d.",
			10*float64(plan.CopyBytes)/slowCopy, plan.Standbys[0], plan.From)}
	}
	return nil
}

// agreeOnSettings sets run.shared, provided that all hosts need the same shared settings and the members can use them.
func (run *upgradeRun) agreeOnSettings(ctx context.Context, plan UpgradePlan, results map[string]cluster.Rehearsal) error {
	d := &run.s.deps
	needs := func(name string) map[string]string {
		_, values := cmp.Or(results[name].Shared, d.Cluster.State().Shared).Current()
		return values
	}
	for _, name := range plan.Standbys {
		if keys := cluster.ChangedKeys(needs(plan.Primary), needs(name)); len(keys) > 0 {
			return conflict("the new version would have different values of the shared %s on %s and %s; run pgproxy upgrade prepare %d again, with the same --set or --unset for it on each host",
				strings.Join(keys, " and "), plan.Primary, name, plan.To)
		}
	}
	if run.shared = results[plan.Primary].Shared; run.shared == nil || d.Shared == nil {
		return nil
	}
	// Without Changed, the check leaves out the running server, which has the old version.
	_, err := d.Shared.Check(ctx, &cluster.Shared{Revision: run.shared.Revision, Values: run.shared.Values})
	if err = errors.Join(err, cluster.CheckSharedSize(run.shared.Values)); err != nil {
		return conflict("the new version's settings cannot be shared: %s", oneError(err))
	}
	return nil
}

func (run *upgradeRun) ask(ctx context.Context, member string, request cluster.UpgradeRequest) (r cluster.Rehearsal) {
	if member == run.s.deps.Member {
		return run.s.deps.rehearse(request)
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if err := run.s.deps.callMember(ctx, member, rehearseVerb, request, &r); err != nil {
		r.Failed = err.Error()
	}
	return r
}
