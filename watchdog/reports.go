package watchdog

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Reports returns the latest report of each member, including this one. It returns nil if this member is not
// the leader. The At fields are on this member's clock.
func (w *Watchdog) Reports() map[string]cluster.Reported {
	l := w.leader.Load()
	if l == nil {
		return nil
	}
	return l.reports()
}

func (l *leadership) reports() map[string]cluster.Reported {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make(map[string]cluster.Reported, len(l.mu.members))
	for name, h := range l.mu.members {
		out[name] = h.report
	}
	return out
}

// ReportsChanged returns a channel that is closed when the leader receives a report with a significant
// change, or one that a member sent because of Nudge or a probe call. Changes in ages, counters and WAL
// positions are not significant. The channel is also closed when the leader adds or removes a member.
func (w *Watchdog) ReportsChanged() <-chan struct{} { return w.reportsChanged.Next() }

// reportsResponse carries the leader's reports to another member. It contains ages instead of timestamps,
// because the members' clocks may differ.
type reportsResponse struct {
	Reports []agedReport `json:"reports"`
}

type agedReport struct {
	cluster.Report
	ReportAge time.Duration `json:"report_age"`
}

// AllReports is like Reports, but works on any member by fetching the reports from the leader. The At fields
// are on this member's clock.
func (w *Watchdog) AllReports(ctx context.Context) (map[string]cluster.Reported, error) {
	answer, err := callLeader(ctx, w, "reports", struct{}{}, func(_ context.Context, l *leadership) (reportsResponse, error) {
		return l.agedReports(), nil
	})
	if err != nil {
		return nil, fmt.Errorf("get reports: %w", err)
	}
	now := time.Now()
	out := make(map[string]cluster.Reported, len(answer.Reports))
	for _, r := range answer.Reports {
		out[r.Member] = cluster.Reported{Report: r.Report, At: now.Add(-r.ReportAge)}
	}
	return out, nil
}

func (l *leadership) agedReports() reportsResponse {
	var answer reportsResponse
	now := time.Now()
	for _, r := range l.reports() {
		answer.Reports = append(answer.Reports, agedReport{r.Report, now.Sub(r.At)})
	}
	return answer
}

// Voters returns the sorted names of the voting members.
func (w *Watchdog) Voters() []string {
	n := w.node.Load()
	if n == nil {
		return nil
	}
	var names []string
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter {
			names = append(names, w.memberOf(string(s.ID)))
		}
	}
	slices.Sort(names)
	return names
}

// memberOf returns the member name for a Raft server ID. For this member it returns the current name, because
// a standalone member may have been renamed since its ID was created.
func (w *Watchdog) memberOf(id string) string {
	if n := w.node.Load(); n != nil && id == n.id {
		return w.deps.Name
	}
	return nameOf(id)
}

// probeRequest asks a member to probe a backend now.
type probeRequest struct {
	To      string `json:"to"`
	Backend string `json:"backend"`
	// Kept allows the member to probe on its existing connection instead of logging in.
	Kept bool `json:"kept,omitempty"`
}

// ProbeLogin makes one member probe the backend with a new login. After a successful call, Reports includes
// the result.
func (w *Watchdog) ProbeLogin(ctx context.Context, member, backend string) error {
	l := w.leader.Load()
	if l == nil {
		return ErrNotLeader
	}
	for _, s := range l.n.servers() {
		if w.memberOf(string(s.ID)) == member {
			return l.probe(ctx, s, backend, false)
		}
	}
	return fmt.Errorf("request a login probe from %s to %s: %w", member, backend, ErrNotMember)
}

// ProbeAll makes all voters probe the backend and inspect their local servers. When it returns, Reports
// includes the results. If some voters fail or do not respond before ctx ends, it returns an error that names
// them. It returns ErrNotLeader if this member is not the leader.
func (w *Watchdog) ProbeAll(ctx context.Context, backend string) error {
	l := w.leader.Load()
	if l == nil {
		return ErrNotLeader
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	var missing []string
	for _, s := range l.n.servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		wg.Go(func() {
			if err := l.probe(ctx, s, backend, true); err != nil {
				mu.Lock()
				missing = append(missing, w.memberOf(string(s.ID)))
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if len(missing) > 0 {
		slices.Sort(missing)
		return fmt.Errorf("request probes of %s: no response from %s", backend, strings.Join(missing, ", "))
	}
	return nil
}

// probe asks one member to probe the backend, and stores the report that the member returns.
func (l *leadership) probe(ctx context.Context, s raft.Server, backend string, kept bool) error {
	q := probeRequest{To: string(s.ID), Backend: backend, Kept: kept}
	var answer leaseRequest
	var err error
	if string(s.ID) == l.n.id {
		answer, err = l.w.handleProbe(ctx, q)
	} else {
		err = l.w.caller.call(ctx, s.Address, "probe", q, &answer)
	}
	if err != nil {
		return err
	}
	l.storeReport(l.w.memberOf(string(s.ID)), answer)
	return nil
}

// handleProbe runs the probe that the leader requested with ProbeAll or ProbeLogin, and returns a fresh
// report.
func (w *Watchdog) handleProbe(ctx context.Context, q probeRequest) (leaseRequest, error) {
	n := w.node.Load()
	if q.To != n.id {
		return leaseRequest{}, fmt.Errorf("the probe request is meant for %s, but this member is %s", q.To, n.id)
	}
	if w.deps.Probe != nil {
		w.deps.Probe(ctx, q.Backend, !q.Kept)
	}
	if ctx.Err() != nil {
		return leaseRequest{}, errors.New("the probe did not finish in time")
	}
	seq := w.seq.Add(1)
	return leaseRequest{ID: n.id, Boot: w.bootID, Seq: seq, Report: w.report()}, nil
}

// storeReport stores a report that a member returned from a probe call. If the report acknowledges that the
// member has stopped using the old primary, that is not counted here. Such acknowledgments must be processed
// in order with the lease grants, so only those in lease requests count.
func (l *leadership) storeReport(member string, q leaseRequest) {
	q.Report.Member = member
	l.mu.Lock()
	h := l.mu.members[member]
	if h == nil {
		h = &memberContact{bootID: q.Boot, id: q.ID}
		l.mu.members[member] = h
	}
	newer := h.bootID == q.Boot && q.Seq > h.reportSeq
	if newer {
		h.reportSeq = q.Seq
		h.report = cluster.Reported{Report: q.Report, At: time.Now()}
	}
	l.mu.Unlock()
	if newer {
		l.w.reportsChanged.Notify()
	}
}

// reportChanged reports whether two reports differ in more than continuously changing fields, such as ages,
// durations, counters and WAL positions.
func reportChanged(a, b cluster.Report) bool {
	return !reflect.DeepEqual(withoutCounters(a), withoutCounters(b))
}

// withoutCounters returns a copy of r with the continuously changing fields cleared.
func withoutCounters(r cluster.Report) cluster.Report {
	r.Up, r.Leaderless, r.Unreached, r.NeverReached, r.LoopStall = 0, 0, nil, nil, 0
	r.NoDescriptors, r.FewDescriptors = 0, 0
	r.MemberLinks, r.Interfaces, r.AddressFaults, r.Silences = nil, nil, nil, nil // a member sends a nudge if the leader must act on them
	if f := r.Outcome.Failing(); f != nil {
		r.Outcome = &cluster.Outcome{Failure: &cluster.Failure{Step: f.Step, SQLState: f.SQLState}}
	} else {
		r.Outcome = nil
	}
	r.Links = slices.Clone(r.Links)
	for i := range r.Links {
		r.Links[i].Offline = 0
	}
	r.Probes = slices.Clone(r.Probes)
	for i := range r.Probes {
		s := &r.Probes[i]
		s.Age, s.Took, s.LSN, s.LagBytes, s.Evidence, s.Run = 0, 0, 0, 0, cluster.Evidence{}, cluster.Run{}
		s.PostmasterAt = s.PostmasterAt.UTC().Round(0)
	}
	if r.Local != nil {
		local := *r.Local
		local.Age, local.End, local.Progress, local.Detail, local.Processes = 0, 0, 0, "", nil
		local.WALStalled, local.WriteHangs, local.WAL, local.Promotion = 0, 0, nil, cluster.Promoted{}
		local.Work, local.Replayed, local.ReplayTime, local.SlowReplayFor = cluster.Work{Kind: local.Work.Kind}, 0, 0, 0
		r.Local = &local
	}
	return r
}
