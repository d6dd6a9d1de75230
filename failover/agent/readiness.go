package agent

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// readinessInterval is the time between two checks of a server without defects.
	readinessInterval = time.Minute
	// confirmationDelay is the time until the check that confirms a defect. It outlasts an operator's edit of several
	// hosts, and the restart of another server.
	confirmationDelay = 5 * time.Second
	// readinessTimeout limits one check.
	readinessTimeout = 10 * time.Second
	// overdueAfter is how long a busy server may leave the checks unanswered before that becomes a note.
	overdueAfter = 5 * time.Minute
	// maxDefects limits the size of the member's report.
	maxDefects = 24
)

// readinessWatch checks the server periodically, and reports the defects that two consecutive checks have found.
type readinessWatch struct {
	a      *Agent
	latest atomic.Pointer[confirmedDefects] // nil before the first check

	// dueSince is the start of the oldest check that has not been able to query the server, or nil.
	dueSince atomic.Pointer[time.Time]

	// refusedByRules has the lines of the logins that the HBA rules in effect seem to refuse. Real logins judge those, and
	// behind NAT they come from other addresses than checkRules assumes.
	refusedByRules atomic.Pointer[[]string]

	checkMember func(context.Context) []cluster.Defect // see AlsoCheck; may be nil

	// Only run uses the remaining fields.
	interval, delay time.Duration
	parts           map[checkPart][]watchedDefect
	queriedAt       time.Time // start of the last check whose queries the server answered
}

type watchedDefect struct {
	cluster.Defect
	confirmed bool
}

type confirmedDefects struct {
	at      time.Time
	defects []cluster.Defect
}

// AlsoCheck adds the defects of pgproxy itself to each check of the server. It must be called before Run.
func (a *Agent) AlsoCheck(member func(context.Context) []cluster.Defect) {
	a.readiness.checkMember = member
}

// run checks the server until ctx ends.
func (w *readinessWatch) run(ctx context.Context) {
	if w.interval == 0 {
		w.interval = readinessInterval
	}
	if shorter, err := time.ParseDuration(os.Getenv("PGPROXY_TEST_READINESS_INTERVAL")); err == nil && shorter > 0 {
		w.interval = shorter
	}
	w.delay = min(confirmationDelay, w.interval)
	tick := time.NewTicker(min(time.Second, w.interval))
	defer tick.Stop()
	var due time.Time
	for situation := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := w.situation()
		if now != situation {
			w.dueSince.Store(nil)
			// A new situation needs time to settle, but a defect that it has repaired must end at once.
			if situation, due = now, time.Now(); len(w.parts) == 0 {
				due = due.Add(w.delay)
			}
		}
		if began := time.Now(); now != "" && !began.Before(due) {
			w.dueSince.CompareAndSwap(nil, &began)
			result := w.a.checkReadiness(ctx)
			// What a check finds during a stop or an operation proves nothing.
			if w.situation() == now && ctx.Err() == nil {
				due = began.Add(w.record(result, began))
			}
		}
	}
}

// situation returns a text that changes when a check may get another result because of the cluster itself. It returns
// "" while no check can run.
func (w *readinessWatch) situation() string {
	s, l := w.a.deps.State(), &w.a.local.Load().Local
	switch {
	case s.Backend(l.Backend) == nil || s.LastPrimary() == "" || s.Operation != nil || s.Restore != nil:
		return ""
	case s.Passive(l.Backend):
		return "passive"
	case !acceptsOrRefusesLogins(l) || l.Task != "":
		return ""
	}
	words := []string{primaryOf(s), strconv.FormatInt(w.a.postmasterPID.Load(), 10)}
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Up() {
			words = append(words, b.Name)
		}
	}
	return strings.Join(words, " ")
}

// acceptsOrRefusesLogins reports whether the server has finished starting, and has not begun to stop.
func acceptsOrRefusesLogins(l *cluster.Local) bool {
	return l.Postmaster == cluster.PostmasterRunning && l.ServerIs(cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerUnknown)
}

// record compares the result of a check with that of the previous one. It returns the time until the next check.
func (w *readinessWatch) record(result *checkResult, began time.Time) (wait time.Duration) {
	parts := make(map[checkPart][]watchedDefect)
	for part := range result.undecided { // A busy server neither raises nor ends an alarm.
		if before := slices.DeleteFunc(w.parts[part], func(d watchedDefect) bool { return !d.confirmed }); len(before) > 0 {
			parts[part] = before
		}
	}
	for part, found := range result.found {
		if result.undecided[part] {
			continue
		}
		for _, d := range found {
			parts[part] = append(parts[part], w.confirm(d, w.parts[part], began))
		}
	}
	if w.parts = parts; !result.undecided[partServer] {
		w.queriedAt = began
		w.dueSince.Store(nil)
	}
	var confirmed []cluster.Defect
	wait = w.interval
	for _, part := range slices.Sorted(maps.Keys(parts)) {
		for _, d := range parts[part] {
			if !d.confirmed {
				wait = w.delay
				continue
			}
			if confirmed = append(confirmed, d.Defect); d.Blocks != 0 {
				wait = min(wait, 2*w.delay) // so that a repair ends the problem soon
			}
		}
	}
	onlySuspects := len(parts) > 0 && len(confirmed) == 0
	if w.latest.Load() == nil && (onlySuspects || w.queriedAt.IsZero()) {
		return w.delay // The first report must not claim that the server is ready.
	}
	w.latest.Store(&confirmedDefects{at: w.queriedAt, defects: confirmed[:min(len(confirmed), maxDefects)]})
	return wait
}

// confirm looks for d among the defects of the previous check. It ignores the text, which may quote a changing error.
func (w *readinessWatch) confirm(d cluster.Defect, before []watchedDefect, now time.Time) watchedDefect {
	i := slices.IndexFunc(before, func(b watchedDefect) bool {
		return b.Blocks == d.Blocks && b.Advice == d.Advice && (d.Advice != "" || b.Text == d.Text)
	})
	if i < 0 {
		d.Since = now
		return watchedDefect{Defect: d}
	}
	if d.Since = before[i].Since; !before[i].confirmed {
		w.a.log.Warn("a prerequisite for failover is missing", "what", d.String())
	}
	return watchedDefect{Defect: d, confirmed: true}
}

// report adds the result of the last check to l.
func (w *readinessWatch) report(l *cluster.Local) {
	latest := w.latest.Load()
	if latest != nil && (l.Postmaster == cluster.PostmasterRunning || w.a.deps.State().Passive(l.Backend)) {
		l.Readiness = &cluster.Readiness{Age: time.Since(latest.at), Defects: latest.defects}
	}
}

// note returns the detail of cluster.ProblemUnprepared, which has the defects that are no problem. While a member of an
// earlier release may be the leader, it has all of them, because that leader would drop cluster.Local.Readiness.
func (w *readinessWatch) note() string {
	var texts []string
	if since := w.dueSince.Load(); since != nil && time.Since(*since) >= overdueAfter {
		texts = append(texts, w.a.deps.Backend+": the server has not answered the check of its prerequisites for minutes")
	}
	state := w.a.deps.State()
	for _, d := range cmp.Or(w.latest.Load(), new(confirmedDefects)).defects {
		if state.Endangers(w.a.deps.Backend, d) == 0 || state.Format < cluster.Release140 {
			texts = append(texts, w.a.describeDefect(d))
		}
	}
	return strings.Join(texts, "; ")
}
