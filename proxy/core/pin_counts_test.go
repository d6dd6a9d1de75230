package core

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// holder is a session whose primary has items of one of listedPins, and counts how many of them it has to list.
type holder struct {
	*play
	t             *testing.T
	kind          int
	items, listed int
}

// run sends a query that changes the number of items, and answers it and the state query that may follow.
func (h *holder) run(sql string, change int) {
	h.unread = pgwire.AppendQuery(nil, sql)
	h.client()
	if h.core.Requests().Conn.Slot == Primary {
		h.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
		h.client()
	}
	h.items += change
	h.answer("C OK")
	h.answerStateQuery()
}

// answerStateQuery answers the state query if the session sends one now.
func (h *holder) answerStateQuery() {
	h.got[Primary].Reset()
	h.core.Settle()
	h.take(nil)
	if e := h.core.exchange.server[Primary].next(); e == nil || e.purpose != purposeState {
		return
	}
	kind, query := listedPins[h.kind], h.got[Primary].String()
	row := kind.word
	if strings.Contains(query, kind.from) {
		if h.listed += h.items; h.items == 0 {
			row = ""
		} else if strings.Contains(query, "count(*)) "+kind.from) {
			row += fmt.Sprint(" ", h.items)
		}
	}
	h.answer("value " + row)
}

func (h *holder) answer(line string) {
	h.server(Primary, append(serverMessage(h.t, line), serverMessage(h.t, "Z I")...))
}

// TestRemovalIsLinear checks that the server lists each item of a session only a few times, and that the pin ends
// exactly with the last item.
func TestRemovalIsLinear(t *testing.T) {
	const items = 500
	for _, c := range []struct {
		kind             int
		add, remove, all string
	}{
		{0, "LISTEN c%d", "UNLISTEN c%d", "UNLISTEN *"},
		{0, `LISTEN "C %d"`, `UNLISTEN "C %d";`, "UNLISTEN a; UNLISTEN b"},
		{1, "DECLARE c%d CURSOR WITH HOLD FOR SELECT 1", "CLOSE c%d", "CLOSE ALL"},
		{2, "SELECT pg_advisory_lock(%d)", "SELECT pg_advisory_unlock(%d)", "SELECT pg_advisory_unlock_all()"},
		{2, "SELECT pg_advisory_lock(1, %d)", "SELECT pg_catalog.pg_advisory_unlock(1, %d) AS done", "SELECT pg_advisory_unlock(n) FROM t"},
		{2, "SELECT pg_advisory_lock(hashtext('%d'))", "SELECT pg_advisory_unlock(hashtext('%d'))", "SELECT pg_advisory_unlock(1), pg_advisory_unlock(2)"},
	} {
		for _, pooled := range []bool{false, true} {
			for _, singly := range []int{items, items / 10} {
				h := &holder{play: newPlay(t), t: t, kind: c.kind}
				h.env.catalog = lbtest.Catalog(lbtest.Schema{Tables: []string{"t"}, Functions: []lbtest.Function{{Name: "hashtext"}}})
				if h.env.choose = ""; pooled {
					h.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
				}
				pinned := func() bool { return h.core.settings.pinned(listedPins[c.kind].pin) }
				for i := range items {
					h.run(fmt.Sprintf(c.add, i), 1)
				}
				for i := range singly {
					if h.run("COMMIT", 0); !pinned() {
						t.Fatalf("%s: the pin has ended with %d items left", c.remove, h.items)
					}
					h.run(fmt.Sprintf(c.remove, i), -1)
				}
				if h.items > 0 {
					h.run(c.all, -h.items)
				}
				if most := 2 * countAfter * items; pinned() || h.listed > most {
					t.Errorf("%s, %d times, transaction mode %v: pinned %v and %d items listed, want false and at most %d",
						c.remove, singly, pooled, pinned(), h.listed, most)
				}
			}
		}
	}
}

// TestHiddenChangesAreLinear checks statements that do not show how many items they add or remove. The server must list a
// bounded number of items for each, and the pin must end however the last item goes.
func TestHiddenChangesAreLinear(t *testing.T) {
	const items = 1000
	for _, c := range []struct {
		kind             int
		add, remove, all string
	}{
		{0, "LISTEN c", "UNLISTEN c; SELECT 1", "UNLISTEN *"},
		{1, "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "CLOSE c; SELECT 1", "CLOSE ALL"},
		{2, "SELECT asks()", "SELECT asks()", "SELECT pg_advisory_unlock_all()"},
	} {
		for name, end := range map[string]func(*holder){
			"singly": func(h *holder) {
				for h.items > 0 {
					h.run(c.remove, -1)
				}
			},
			"by a command": func(h *holder) { h.run(c.all, -h.items) },
			"unseen": func(h *holder) {
				if h.run(c.remove, -h.items); h.core.Requests().Presumes {
					h.core.StopPresuming()
					h.answerStateQuery()
				}
			},
			"before a switchover": func(h *holder) {
				h.run(c.remove, -h.items)
				h.core.PrepareSwitchover(false)
				h.answerStateQuery()
			},
		} {
			for _, pooled := range []bool{false, true} {
				h := &holder{play: newPlay(t), t: t, kind: c.kind}
				if h.env.adjust = func(v *lb.Verdict) { v.AskedSettings = nil }; pooled {
					h.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
				}
				pinned := func() bool { return h.core.settings.pinned(listedPins[c.kind].pin) }
				for range items {
					h.run(c.add, 1)
				}
				for range items / 2 {
					if h.run(c.remove, -1); !pinned() {
						t.Fatalf("%s: the pin has ended with %d items left", c.remove, h.items)
					}
				}
				end(h)
				if most := 3 * itemsPerQuery * items; pinned() || h.core.Requests().Presumes || h.listed > most {
					t.Errorf("%s, ended %s, transaction mode %v: pinned %v and %d items listed, want false and at most %d",
						c.remove, name, pooled, pinned(), h.listed, most)
				}
			}
		}
	}
}
