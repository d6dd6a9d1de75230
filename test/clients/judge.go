package clients

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// A Tally summarizes what the clients observed during either the failovers or the switchovers.
type Tally struct {
	Number    int
	Errors    map[string]int // error counts by SQLSTATE ("" if there was none), excluding listeners
	Most      int            // most errors that one client got in one disturbance
	Dropped   int            // dropped connections, excluding listeners
	Refused   int            // failed connection attempts
	Listeners int            // closed connections of listeners
	// Writing and Reading hold, for each disturbance, the longest time that any client was not served.
	Writing []time.Duration // pauses of clients that write
	Reading []time.Duration // pauses of clients that only read
}

// A Result summarizes what the clients observed in a run.
type Result struct {
	Target  string
	Clients int
	Tallies map[string]*Tally // keyed by "failover" and "switchover"
	Quiet   time.Duration     // longest pause of a client outside of any disturbance
	Acked   int               // acknowledged writes and transactions
	// Unknown counts the writes whose outcome the client did not learn. UnknownIn counts those of them that
	// committed.
	Unknown    int
	UnknownIn  int
	Lost       int // writes that were acknowledged but are missing
	Doubled    int // writes that were applied more than once
	Torn       int // transactions that were applied only in part
	Ghosts     int // writes that were reported as failed but were applied
	Missed     int // notifications that a listener missed while it stayed connected
	Violations []string
}

// maxViolations limits the number of recorded violations, to keep the report of a broken run readable.
const maxViolations = 40

// A judge checks the clients' events against the rows in the database and against pgproxy's guarantees.
type judge struct {
	o      Options
	events []Event
	during []disturbance
	rows   map[rowKey]int
	*Result
}

type rowKey struct {
	id   int64
	part int
}

func (r *run) result(ctx context.Context) (*Result, error) {
	primary, err := r.awaitPrimary(ctx)
	if err != nil {
		return nil, err
	}
	rows, err := readRows(ctx, primary)
	if err != nil {
		return nil, err
	}
	res := newResult(r.o, r.relevantEvents(), r.disturbances, rows)
	res.Clients = r.clients
	return res, nil
}

// relevantEvents returns all events except failed connection attempts during startup. Those are caused by
// many clients connecting at once, not by a change of primary.
func (r *run) relevantEvents() []Event {
	return slices.DeleteFunc(r.journal.all(), func(e Event) bool {
		return e.Op == opConnect && e.Failed && e.At < unix(r.began)
	})
}

func newResult(o Options, events []Event, during []disturbance, rows map[rowKey]int) *Result {
	j := &judge{o: o, events: events, during: during, rows: rows, Result: &Result{
		Target:  o.Target,
		Tallies: map[string]*Tally{failover: {Errors: map[string]int{}}, switchover: {Errors: map[string]int{}}},
	}}
	for _, d := range during {
		j.Tallies[d.kind].Number++
	}
	j.judgeErrors()
	j.judgeRows()
	j.judgeListeners()
	j.pauses()
	return j.Result
}

// hardFailure returns an error if the result has violations that a slow machine cannot explain.
func (r *Result) hardFailure(o Options) error {
	if r.Doubled+r.Torn+r.Ghosts+r.Missed > 0 || r.Lost > 0 && !o.Asynchronous {
		return fmt.Errorf("%d rows are lost, %d there twice, %d by half, %d against a promise; %d notifications are lost",
			r.Lost, r.Doubled, r.Torn, r.Ghosts, r.Missed)
	}
	return nil
}

func readRows(ctx context.Context, primary *rig.Host) (map[rowKey]int, error) {
	text, err := primary.QueryApp(ctx, "SELECT string_agg(id || ':' || part || ':' || n, ' ') FROM (SELECT id, part, count(*) AS n FROM log GROUP BY id, part) l")
	if err != nil {
		return nil, err
	}
	rows := map[rowKey]int{}
	for _, word := range strings.Fields(text) {
		var k rowKey
		var n int
		if _, err := fmt.Sscanf(word, "%d:%d:%d", &k.id, &k.part, &n); err != nil {
			return nil, fmt.Errorf("read rows: %q: %w", word, err)
		}
		rows[k] = n
	}
	return rows, nil
}

func (j *judge) violation(format string, args ...any) {
	if len(j.Violations) < maxViolations {
		j.Violations = append(j.Violations, fmt.Sprintf(format, args...))
	}
}

// at returns the index of the last disturbance that had started at the given time, or -1 if none had.
func (j *judge) at(at float64) int {
	for i := len(j.during) - 1; i >= 0; i-- {
		if at >= unix(j.during[i].started) {
			return i
		}
	}
	return -1
}

// judgeErrors attributes each error to the preceding disturbance, counts it, and records a violation if it is
// not allowed.
func (j *judge) judgeErrors() {
	type place struct {
		client string
		at     int
	}
	each := map[place]int{}
	for _, e := range j.events {
		if !e.Failed {
			continue
		}
		at := j.at(e.At)
		if at < 0 {
			j.violation("before anything happened: %s", &e)
			continue
		}
		kind := j.during[at].kind
		t := j.Tallies[kind]
		listens := e.behaviour() == opListen
		switch {
		case e.Op == opConnect:
			t.Refused++
			j.violation("a connection was refused at the %s: %s", kind, &e)
			continue
		case listens:
			t.Listeners++ // This is expected: the listener may have missed notifications.
			continue
		case e.Dropped:
			t.Dropped++
			j.violation("a connection was dropped at the %s: %s", kind, &e)
		case kind == switchover:
			j.violation("an error at a switchover: %s", &e)
		case e.Op == opRead:
			j.violation("an autocommit read has failed: %s", &e)
		case e.State != lostState && e.State != unknownState:
			j.violation("an error that is none of the two: %s", &e)
		case each[place{e.Client, at}] == 1:
			j.violation("a second error of the client at one failover: %s", &e)
		}
		t.Errors[e.State]++
		each[place{e.Client, at}]++
		t.Most = max(t.Most, each[place{e.Client, at}])
	}
}

// knowledge is the outcome of a write or transaction as its client saw it.
type knowledge struct {
	parts   int
	acked   bool
	unknown bool // true after SQLSTATE 08007 or a lost connection
	last    Event
}

// judgeRows compares the rows in the database with the outcomes that the clients saw.
func (j *judge) judgeRows() {
	known := map[int64]*knowledge{}
	for _, e := range j.events {
		if e.Op != opWrite && e.Op != opTransaction {
			continue
		}
		k := known[e.ID]
		if k == nil {
			k = &knowledge{parts: 1}
			if e.Op == opTransaction {
				k.parts = 2
			}
			known[e.ID] = k
		}
		k.last = e
		k.acked = k.acked || !e.Failed
		k.unknown = k.unknown || e.State == unknownState || e.Failed && e.State == ""
	}
	for _, id := range slices.Sorted(maps.Keys(known)) {
		j.judgeRow(id, known[id])
	}
	for k, n := range j.rows {
		if known[k.id] == nil {
			j.violation("row %d is there %d times, and nobody has written it", k.id, n)
		}
	}
}

func (j *judge) judgeRow(id int64, k *knowledge) {
	first, n := j.rows[rowKey{id, 1}], 0
	for part := 1; part <= k.parts; part++ {
		n = max(n, j.rows[rowKey{id, part}])
		if j.rows[rowKey{id, part}] != first {
			j.Torn++
			j.violation("of the transaction %d the first part is there %d times, part %d %d times: %s", id, first, part, j.rows[rowKey{id, part}], &k.last)
		}
	}
	if n > 1 {
		j.Doubled++
		j.violation("row %d is there %d times: %s", id, n, &k.last)
	}
	switch {
	case k.acked:
		j.Acked++
		if n == 0 {
			j.Lost++
			if !j.o.Asynchronous {
				j.violation("row %d is lost: %s", id, &k.last)
			}
		}
	case k.unknown:
		j.Unknown++
		if n > 0 {
			j.UnknownIn++
		}
	case n > 0:
		j.Ghosts++
		j.violation("row %d is there, whose client was told that it is not: %s", id, &k.last)
	}
}

// judgeListeners finds notifications that a listener missed while it stayed connected. One client sends all
// notifications, so they arrive in order, and a gap before a received notification is a silent loss. A loss
// at the end of a connection is allowed, because the closed connection signals it.
func (j *judge) judgeListeners() {
	type sent struct {
		id int64
		at float64 // earliest time at which the notification can have been sent
	}
	var acked []sent
	listening := map[string]float64{} // time at which each listener's LISTEN completed
	received := map[string]map[int64]bool{}
	judgeUpTo := func(e *Event) {
		since, ok := listening[e.Client]
		if !ok {
			return
		}
		for _, s := range acked {
			if s.at > since && s.id < e.ID && !received[e.Client][s.id] {
				j.Missed++
				j.violation("%s has missed notification %d, without being told: %s", e.Client, s.id, e)
				received[e.Client][s.id] = true // Report each loss only once.
			}
		}
	}
	// Collect the acknowledgments first, because a listener may receive a notification before its sender gets
	// the acknowledgment.
	for _, e := range j.events {
		if e.Op == opNotify && !e.Failed {
			acked = append(acked, sent{e.ID, e.At - e.Seconds})
		}
	}
	for _, e := range j.events {
		switch {
		case e.Op == opListen && !e.Failed:
			listening[e.Client], received[e.Client] = e.At, map[int64]bool{}
		case e.Op == opListen:
			delete(listening, e.Client)
		case e.Op == opNotified && received[e.Client] != nil:
			received[e.Client][e.ID] = true
			judgeUpTo(&e)
		}
	}
	for _, e := range j.events {
		if e.behaviour() == opListen && e.Op == opListen {
			if _, ok := listening[e.Client]; !ok {
				j.violation("%s listens no more at the end", e.Client)
				listening[e.Client] = 0 // Report each listener only once.
			}
		}
	}
}

// pauses finds the longest gap between two successful operations of a client, minus the configured pace. It
// does so for each disturbance and for the time between disturbances.
func (j *judge) pauses() {
	last := map[string]float64{}
	writing := make([]time.Duration, len(j.during))
	reading := make([]time.Duration, len(j.during))
	for _, e := range j.events {
		if e.Failed || e.Op != e.behaviour() || e.Op == opListen {
			continue
		}
		before, ok := last[e.Client]
		last[e.Client] = e.At
		if !ok {
			continue
		}
		pause := time.Duration((e.At-before)*1e9) - j.o.Pace
		quiet := true
		for i, d := range j.during {
			if e.At < unix(d.started) || before > unix(d.over) {
				continue
			}
			quiet = false
			if e.Op == opRead {
				reading[i] = max(reading[i], pause)
			} else {
				writing[i] = max(writing[i], pause)
			}
		}
		if quiet {
			j.Quiet = max(j.Quiet, pause)
		}
	}
	for i, d := range j.during {
		t := j.Tallies[d.kind]
		t.Writing, t.Reading = append(t.Writing, writing[i]), append(t.Reading, reading[i])
	}
}
