package pcp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// Status describes a cluster at one time. pgproxy status, the status page, the metrics, /readyz, systemd and
// on_event all display it.
type Status struct {
	// Summary has the primary, a running operation, and the most severe problem in one line. If the member has no
	// majority, it describes that instead.
	Summary string `json:"summary"`
	// Problems lists all problems and notes. Watchdog.Problems lacks some kinds.
	Problems []Problem `json:"problems"`
	Watchdog Watchdog  `json:"watchdog"`
	Nodes    []Node    `json:"nodes"`
	// Replay maps each standby with an agent to the estimated number of seconds that it needs to replay its WAL.
	Replay map[string]float64 `json:"replay_seconds,omitempty"`
	// Tasks maps a server to the task that its agent is running, such as "rewind 60%".
	Tasks   map[string]string `json:"tasks"`
	History []Change          `json:"history"` // oldest first
	// Slots lists the logical slots. Unauthenticated readers get no database or plugin, and "connected" for a consumer.
	Slots  []Slot  `json:"slots,omitempty"`
	CutOff *CutOff `json:"cut_off"` // null unless the member has lost its majority
	// Sites says what the loss of each site would cost. It is absent without sites, a primary or a majority, and if
	// another tool performs the failovers.
	Sites []Site `json:"sites,omitempty"`
	// FailoverCheck is absent for a cluster without servers.
	FailoverCheck *FailoverCheck `json:"failover_check,omitempty"`
}

// Problem is a lasting condition of the cluster. It needs an operator's attention unless Note is true.
type Problem struct {
	Kind   string    `json:"kind"`             // one of the kinds in docs/problems.md
	Node   string    `json:"node,omitempty"`   // affected server, if any
	Member string    `json:"member,omitempty"` // affected member, if any
	Since  time.Time `json:"since"`            // zero if unknown
	Text   string    `json:"text"`
	Note   bool      `json:"note,omitempty"` // true if no operator action is needed yet
	// Repeated is true if the problem is the error of an agent's step that has failed twice.
	Repeated bool `json:"repeated,omitempty"`
}

// Status diagnoses the cluster. If the leader does not respond before ctx ends, the problems that follow from the
// members' reports are missing.
func (d *Deps) Status(ctx context.Context) Status {
	source := d
	restricted, isPublic := d.Cluster.(*publicCluster)
	if isPublic { // find the problems in the complete data, and redact afterward
		source = restricted.full
	}
	s, membership := source.snapshot(ctx)
	cut := d.cutOff()
	s.CutOff = cut != nil
	findings, sites, outlook := diagnosis.Find(s), shownSites(s), failoverCheck(s)
	slots := shownSlots(s.State, s.Reports.SlotCopies(s.State, s.Reports.PrimarySlots(s.State)))
	if isPublic {
		for i := range slots {
			if slots[i].Database, slots[i].Plugin = "", ""; slots[i].Consumer != "" {
				slots[i].Consumer = "connected"
			}
		}
		s.State, s.Observations = restricted.of(s.State), public.Observations(s.Observations)
		s.Reports, s.Network = public.Reports(s.Reports), public.Reports(s.Network)
		for i := range findings {
			findings[i].Text = findings[i].Public
		}
	}
	status := Status{
		Summary: oneLine(Brief(diagnosis.Summary(s, findings))), Problems: []Problem{}, Tasks: make(map[string]string), Replay: s.ReplaySeconds(),
		Nodes: shownNodes(s.State, s.Observations, cut), History: history(s.State), Slots: slots, CutOff: cut, Sites: sites, FailoverCheck: outlook,
	}
	for _, f := range findings {
		status.Problems = append(status.Problems, Problem{Kind: f.Kind, Node: f.Backend, Member: f.Member, Since: f.Since, Text: Brief(f.Text), Note: f.Note, Repeated: f.Repeated})
	}
	status.Watchdog = d.newWatchdog(s, membership, status.Problems)
	if cut != nil {
		status.Summary = cut.Error()
		return status
	}
	addDiskStates(status.Nodes, s.State, s.Reports)
	for i := range s.State.Backends {
		if task := s.Task(&s.State.Backends[i]); task != "" {
			status.Tasks[s.State.Backends[i].Name] = task
		}
	}
	return status
}

// snapshot collects the input of a diagnosis. It reads the local data last, because the leader may be slow.
func (d *Deps) snapshot(ctx context.Context) (diagnosis.Snapshot, WatchdogStatus) {
	var reports cluster.Reports
	var asking sync.WaitGroup
	var noReports error
	asking.Go(func() { reports, noReports = d.reports(ctx) })
	w := d.Watchdog()
	asking.Wait()
	now := time.Now()
	s := diagnosis.Snapshot{
		Now: now, Member: d.Member, State: d.withOutage(d.Cluster.State(), w.Broken != "", now), Observations: d.Observations(),
		Reports: reports, NoReports: noReports != nil && len(w.Members) > 0, Network: w.networkReports(reports, d.Member, now),
		NoBackends: d.HasNoBackends(), OnlyReads: d.ServesOnlyReads(), Synchronous: d.Synchronous != nil && d.Synchronous(),
		AutoSync:   d.AutoSync != nil && d.AutoSync(),
		PauseLimit: d.pauseLimit(), Started: w.Started, Indispensable: w.Indispensable, SlowDevices: w.SlowDevices, Broken: w.Broken, Healthy: w.Healthy,
	}
	s.Managed, s.Patroni = s.State.FailsOver(d.Managed), d.Patroni
	if d.RefusedClients != nil {
		s.RefusedClients, s.RefusedSince = d.RefusedClients()
	}
	if d.Lagging != nil {
		s.Lagging = d.Lagging()
	}
	if d.FenceError != nil {
		s.FenceError = d.FenceError()
	}
	// If the leader has not answered, only its own state is known, and it would seem to be the only voter.
	known := !slices.ContainsFunc(w.Members, func(m MemberStatus) bool { return m.State == stateUnknown })
	for _, m := range w.Members {
		lost := m.State == stateLost
		votes := known && (lost && !m.NoVote || w.present(m.Name))
		s.Members = append(s.Members, diagnosis.Member{Name: m.Name, Lost: lost, Tolerated: m.Tolerated, Votes: votes})
	}
	return s, w
}

func (s *Server) status(ctx context.Context, r *request) error {
	return r.out.value(s.deps.Status(ctx))
}

// ErrNoStatus matches the error of Client.Status if the member does not know that request. Every supported release knows it.
var ErrNoStatus = errEarlierRelease

// Status returns the member's diagnosis of the cluster. The loss of the majority is not an error; see Status.CutOff.
func (c *Client) Status(ctx context.Context) (s Status, err error) {
	err = c.get(ctx, "status", &s)
	if _, cut := errors.AsType[*CutOff](err); cut {
		return s, nil
	}
	return s, err
}
