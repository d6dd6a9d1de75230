package differential

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestFullPool sends drawn batches, of which some are malformed, while pgproxy has no connection for them. pgproxy
// must either give PostgreSQL's responses and leave the same session state, or refuse the batch and leave the former state.
func TestFullPool(t *testing.T) {
	s := newOverloadStage(t, "150ms")
	var answered, rejected int
	first, end := firstSeed(), time.Now().Add(*duration)
	for n := first; (n < first+80 || time.Now().Before(end)) && !t.Failed(); n++ {
		w := commandWriter{&generator{Rand: rand.New(rand.NewPCG(n, 0))}}
		c := overloadCase{w.history(), w.batch()}
		state := slices.Concat(queries("ROLLBACK"), sessionState)
		want, got := c.run(t, s, state)
		switch refusal := slices.IndexFunc(got[0], isRefusal); {
		case refusal < 0:
			answered++
		case refusal > 0 && !begunOnStandby(c.during, got[0][:refusal], want[0]):
			t.Errorf("seed %d: %s got responses before its refusal: %q", n, printed(c.during), got[0])
		case got[0][len(got[0])-1] == "FATAL 53300": // the batch would have changed the session
			got = want
		default:
			if slices.ContainsFunc(want[0], func(r string) bool { return strings.HasPrefix(r, "ERROR") }) {
				rejected++
			}
			want, _ = overloadCase{c.before, batch{&pgproto3.Sync{}}}.run(t, s, state)
			want[0], got[0] = nil, nil
			want[1], got[1] = keptState(want[1], c.during), keptState(got[1], c.during)
		}
		if !slices.Equal(observed(got), observed(want)) {
			t.Errorf("seed %d: %s after %s:\ngot  %q\nwant %q", n, printed(c.during), printed(c.before), got, want)
		}
	}
	if !t.Failed() && (answered < 20 || rejected < 3) {
		t.Errorf("%d batches were answered and %d invalid ones refused; the test covers too little", answered, rejected)
	}
}

func isRefusal(response string) bool { return response == "ERROR 53300" || response == "FATAL 53300" }

// begunOnStandby reports whether a standby may have given the first responses to a batch whose error needs the primary. The
// batch must have an empty query, which is a read, and the responses must be the beginning of PostgreSQL's.
func begunOnStandby(b batch, first, want []string) bool {
	reads := slices.ContainsFunc(b, func(m pgproto3.FrontendMessage) bool {
		parse, ok := m.(*pgproto3.Parse)
		return ok && parse.Query == ""
	})
	return reads && len(first) < len(want) && slices.Equal(first, want[:len(first)])
}

// keptState returns the responses to ROLLBACK and sessionState that a refused batch must not change. As the manual says,
// such a batch can leave a failed transaction, and drops the statements that it would have closed.
func keptState(responses []string, refused batch) []string {
	var kept []string
	text := printed(refused)
	for i, part := range strings.SplitAfter(strings.Join(responses, ", "), "ready I") {
		if i > 0 && (i < len(sessionState) || !strings.Contains(text, "DEALLOCATE") && !strings.Contains(text, "Close")) {
			kept = append(kept, part)
		}
	}
	return kept
}

// observed returns the responses without pgproxy's warning. The reports of parameters come last, because pgproxy may send
// them with the next batch.
func observed(responses [2][]string) []string {
	reports, rest := splitReports(slices.Concat(responses[:]...))
	return append(slices.DeleteFunc(rest, func(r string) bool { return r == "WARNING 53300" }), reports...)
}

// A commandWriter draws the batches that pgproxy may answer without a server.
type commandWriter struct{ *generator }

func (w commandWriter) set() string {
	return w.pick("SET search_path = world", "SET app.tenant = 'a'", "SET TIME ZONE 'Asia/Tokyo'", "SET TIME ZONE 'Europe/Berlin'",
		"SET work_mem = '5MB'", "SET application_name = two", "RESET TimeZone")
}

// history returns the batches that give a session its state.
func (w commandWriter) history() batch {
	all := queries("PREPARE p AS SELECT 1", "SELECT setval('numbers', 1), nextval('numbers')")
	for range w.IntN(4) {
		all = append(all, queries(w.set())...)
	}
	return all
}

func (w commandWriter) batch() batch {
	var statements []string
	for range 1 + w.IntN(4)/3*(1+w.IntN(2)) {
		statements = append(statements, w.pick(w.set(), "RESET ALL", "RESET ALL", "DISCARD ALL", "DISCARD SEQUENCES", "DISCARD PLANS",
			"DEALLOCATE ALL", "DEALLOCATE p", "DEALLOCATE q", "CLOSE ALL", "UNLISTEN *", "RESET ROLE", "ROLLBACK", "", "CLOSE ALL junk"))
	}
	if w.IntN(3) == 0 {
		return queries(strings.Join(statements, "; ") + w.pick("", "", "", ";", "\x00junk", " -- \xff"))
	}
	all := unnamed(statements...)
	if w.IntN(2) == 0 {
		all = w.vary(all)
	}
	return append(all, &pgproto3.Sync{})
}

// vary changes or adds one message. Most changes make the batch invalid.
func (w commandWriter) vary(all batch) batch {
	at := w.IntN(len(all))
	var variants batch
	switch m := all[at].(type) {
	case *pgproto3.Parse:
		variants = batch{
			&pgproto3.Parse{Query: m.Query, ParameterOIDs: []uint32{23}}, &pgproto3.Parse{Query: m.Query + " -- \xff"},
			&pgproto3.Parse{Name: "p", Query: m.Query},
		}
	case *pgproto3.Bind:
		variants = batch{
			&pgproto3.Bind{Parameters: [][]byte{[]byte("1")}}, &pgproto3.Bind{ParameterFormatCodes: []int16{0, 0}},
			&pgproto3.Bind{ParameterFormatCodes: []int16{1}, ResultFormatCodes: []int16{1, 1}},
			&pgproto3.Bind{DestinationPortal: "other"}, &pgproto3.Bind{PreparedStatement: "other"},
		}
	case *pgproto3.Describe:
		variants = batch{
			&pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Describe{ObjectType: 'X'}, &pgproto3.Describe{ObjectType: 'P', Name: "other"},
			&pgproto3.Close{ObjectType: 'P'},
		}
	default:
		variants = batch{&pgproto3.Execute{MaxRows: 1}, &pgproto3.Execute{Portal: "other"}, &pgproto3.Execute{Portal: "\x00junk"}}
	}
	if w.IntN(5) == 0 {
		return slices.Insert(all, at, pgproto3.FrontendMessage(&pgproto3.Close{ObjectType: "SPX"[w.IntN(3)], Name: w.pick("", "p")}))
	}
	all[at] = variants[w.IntN(len(variants))]
	return all
}
