package check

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
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/host/osuser"
)

const (
	// checkInterval is the time between two checks of a server without defects.
	checkInterval = time.Minute
	// confirmationDelay is the time until the check that confirms a defect. It outlasts an operator's edit of several
	// hosts, and the restart of another server.
	confirmationDelay = 5 * time.Second
	// checkTimeout limits one check.
	checkTimeout = 10 * time.Second
	// loginTimeout limits the login to the local server.
	loginTimeout = 5 * time.Second
	// overdueAfter is how long a busy server may leave the checks unanswered before that becomes a note.
	overdueAfter = 5 * time.Minute
	// maxDefects limits the size of the member's report.
	maxDefects = 24
)

// Keeper checks the server periodically, and reports the defects that two consecutive checks have found.
type Keeper struct {
	deps   Deps
	latest atomic.Pointer[confirmedDefects] // nil before the first check

	// dueSince is the start of the oldest check that has not been able to query the server, or nil.
	dueSince atomic.Pointer[time.Time]

	trials trials
	rules  atomic.Pointer[loadedRules] // nil until a check has seen the HBA file unedited
	groups atomic.Pointer[[]uint32]    // the groups of the server's user when Run began

	interval, delay time.Duration

	// Only Run uses the remaining fields.
	parts     map[checkPart][]watchedDefect
	queriedAt time.Time // start of the last check whose queries the server answered
}

type watchedDefect struct {
	cluster.Defect
	confirmed bool
}

type confirmedDefects struct {
	at      time.Time
	defects []cluster.Defect
}

// New returns a Keeper.
func New(deps Deps) *Keeper {
	k := &Keeper{deps: deps, interval: checkInterval, trials: trials{turn: make(chan struct{}, 1)}}
	if shorter, err := time.ParseDuration(os.Getenv("PGPROXY_TEST_READINESS_INTERVAL")); err == nil && shorter > 0 {
		k.interval = shorter
	}
	k.delay = min(confirmationDelay, k.interval)
	return k
}

// Run checks the server until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	k.groups.Store(new(osuser.Groups(ctx, k.deps.Server.Owner().Uid)))
	tick := time.NewTicker(min(time.Second, k.interval))
	defer tick.Stop()
	var due time.Time
	for situation := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := k.situation()
		if now != situation {
			k.dueSince.Store(nil)
			// A new situation needs time to settle, but a defect that it has repaired must end at once.
			if situation, due = now, time.Now(); len(k.parts) == 0 {
				due = due.Add(k.delay)
			}
		}
		if began := time.Now(); now != "" && !began.Before(due) {
			k.dueSince.CompareAndSwap(nil, &began)
			result := k.check(ctx, false)
			// What a check finds during a stop or an operation proves nothing.
			if k.situation() == now && ctx.Err() == nil {
				due = began.Add(k.record(result, began))
			}
		}
	}
}

// situation returns a text that changes when a check may get another result because of the cluster itself. It returns
// "" while no check can run.
func (k *Keeper) situation() string {
	s, l := k.deps.State(), k.deps.Local()
	switch {
	case s.Backend(l.Backend) == nil || s.LastPrimary() == "" || s.Operation != nil || s.Restore != nil:
		return ""
	case exhaustion.NoDescriptors(): // Every file would look unreadable.
		return ""
	case s.Passive(l.Backend):
		return "passive"
	case !acceptsOrRefusesLogins(l) || l.Task != "":
		return ""
	}
	words := []string{s.Primary, strconv.Itoa(int(s.Timeline)), strconv.Itoa(k.deps.Postmaster())}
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
func (k *Keeper) record(r *result, began time.Time) (wait time.Duration) {
	parts := make(map[checkPart][]watchedDefect)
	for part := range r.undecided { // A busy server neither raises nor ends an alarm.
		if before := slices.DeleteFunc(k.parts[part], func(d watchedDefect) bool { return !d.confirmed }); len(before) > 0 {
			parts[part] = before
		}
	}
	for part, found := range r.found {
		if r.undecided[part] {
			continue
		}
		for _, d := range found {
			parts[part] = append(parts[part], k.confirm(d, k.parts[part], began))
		}
	}
	if k.parts = parts; !r.undecided[partServer] {
		k.queriedAt = began
		k.dueSince.Store(nil)
	}
	var confirmed []cluster.Defect
	wait = k.interval
	for _, part := range slices.Sorted(maps.Keys(parts)) {
		for _, d := range parts[part] {
			if !d.confirmed {
				wait = k.delay
				continue
			}
			if confirmed = append(confirmed, d.Defect); d.Blocks != 0 {
				wait = min(wait, 2*k.delay) // so that a repair ends the problem soon
			}
		}
	}
	onlySuspects := len(parts) > 0 && len(confirmed) == 0
	if k.latest.Load() == nil && (onlySuspects || k.queriedAt.IsZero()) {
		return k.delay // The first report must not claim that the server is ready.
	}
	k.latest.Store(&confirmedDefects{at: k.queriedAt, defects: confirmed[:min(len(confirmed), maxDefects)]})
	return wait
}

// confirm looks for d among the defects of the previous check. It ignores the text, which may quote a changing error.
func (k *Keeper) confirm(d cluster.Defect, before []watchedDefect, now time.Time) watchedDefect {
	i := slices.IndexFunc(before, func(b watchedDefect) bool {
		return b.Blocks == d.Blocks && b.Advice == d.Advice && (d.Advice != "" || b.Text == d.Text)
	})
	if i < 0 {
		d.Since = now
		return watchedDefect{Defect: d}
	}
	if d.Since = before[i].Since; !before[i].confirmed {
		k.deps.Log.Warn("a prerequisite for failover is missing", "what", d.String())
	}
	return watchedDefect{Defect: d, confirmed: true}
}

// Report adds the result of the last check to l.
func (k *Keeper) Report(l *cluster.Local) {
	latest := k.latest.Load()
	if latest != nil && (l.Postmaster == cluster.PostmasterRunning || k.deps.State().Passive(l.Backend)) {
		l.Readiness = &cluster.Readiness{Age: time.Since(latest.at), Defects: latest.defects}
	}
}

// Note returns the detail of cluster.ProblemUnprepared, which has the defects that are no problem.
func (k *Keeper) Note() string {
	var texts []string
	if since := k.dueSince.Load(); since != nil && time.Since(*since) >= overdueAfter {
		texts = append(texts, k.deps.Backend+": the server has not answered the check of its prerequisites for minutes")
	}
	state := k.deps.State()
	for _, d := range cmp.Or(k.latest.Load(), new(confirmedDefects)).defects {
		if state.Endangers(k.deps.Backend, d) == 0 {
			texts = append(texts, k.describeDefect(d))
		}
	}
	return strings.Join(texts, "; ")
}
