package work

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// A script describes the messages that a client sends without waiting for responses: start, each repeated
// part n times, and end.
//
// A part consists of messages separated by |, in the forms "Q sql", "P name sql", "B portal statement", "E
// portal", "C statement", "S" and "H". The name - stands for the empty name, and # for the number of the
// repetition. In the SQL of start and end, {text} is repeated n times.
type script struct {
	start    string
	repeated []string
	end      string
}

func (s script) bytes(n int) (b []byte) {
	expand := func(part string) string {
		before, rest, _ := strings.Cut(part, "{")
		inside, after, _ := strings.Cut(rest, "}")
		return before + repeat(inside, n) + after
	}
	b = appendMessages(b, expand(s.start))
	for _, part := range s.repeated {
		for i := range n {
			b = appendMessages(b, numbered(part, i))
		}
	}
	return pgwire.AppendSync(appendMessages(b, expand(s.end)))
}

func appendMessages(b []byte, part string) []byte {
	for line := range strings.SplitSeq(part, "|") {
		kind, rest, _ := strings.Cut(line, " ")
		first, second, _ := strings.Cut(rest, " ")
		first = strings.TrimPrefix(first, "-")
		switch kind {
		case "Q":
			b = pgwire.AppendQuery(b, rest)
		case "P":
			b = pgwire.AppendParse(b, first, second, nil)
		case "B":
			b = pgwire.AppendMessage(b, pgwire.Bind, []byte(first+"\x00"+strings.TrimPrefix(second, "-")+"\x00\x00\x00\x00\x00\x00\x00"))
		case "E":
			b = pgwire.AppendMessage(b, pgwire.Execute, []byte(first+"\x00\x00\x00\x00\x00"))
		case "C":
			b = pgwire.AppendClose(b, 'S', first)
		case "S", "H":
			b = pgwire.AppendEmpty(b, kind[0])
		}
	}
	return b
}

// knownScripts lists inputs that are known to risk quadratic work.
var knownScripts = []script{
	{start: "Q {SET a.k#=1;}"},
	{start: "Q {SET k#=1;}"},
	{start: "Q {SET k#=1;} SELECT 1"},
	{start: "Q SELECT {set_config('a.k#','',false),} set_config('a.b','',false)"},
	{start: "Q DO $$ BEGIN {SET a.k#=1;} END $$"},
	{start: "Q {LISTEN c#;}"},
	{repeated: []string{"Q SET a.k# = 1"}},
	{repeated: []string{"Q LISTEN c#"}},
	{start: "Q BEGIN", repeated: []string{"Q UNLISTEN c#"}, end: "Q COMMIT"},
	{start: "Q BEGIN", repeated: []string{"Q RESET ALL"}, end: "Q COMMIT"},
	{repeated: []string{"P s# INSERT INTO t VALUES (1)"}},
	{start: "P s INSERT INTO t VALUES (1)|S", repeated: []string{"P - INSERT INTO t VALUES (1)|B - s|E -"}},
	{start: "P - SELECT fail|B - -|E -", repeated: []string{"P s# INSERT INTO t VALUES (1)", "C s#"}},
	{repeated: []string{"P - PREPARE p# AS SELECT 1|B - -|E -"}},
	{repeated: []string{"Q PREPARE s# AS SELECT 1", "Q EXECUTE s#; SELECT 1"}},
}

var (
	statements = []string{
		"SELECT 1", "SELECT a# FROM t", "SELECT fail", "INSERT INTO t VALUES (#)", "SET a.k# = 1", "SET k# = 1", "SET LOCAL a.k# = 1", "RESET ALL",
		"SET client_encoding = 'UTF8'", "SELECT set_config('a.k#', '', false)", "BEGIN", "BEGIN READ ONLY", "COMMIT", "ROLLBACK", "SAVEPOINT s#",
		"LISTEN c#", "UNLISTEN c#", "PREPARE p# AS SELECT 1", "EXECUTE p#", "DEALLOCATE p#", "DEALLOCATE ALL", "DISCARD ALL", "SELECT g#()",
	}
	// messages lists message templates, in which % stands for a statement.
	messages = []string{
		"Q %", "Q %", "Q %; %", "P - %|B - -|E -", "P - %|B - -|E -", "P s# %", "P s# %|B - s#|E -", "B p# s#", "B - s#|E -", "B - s|E -", "E p#", "C s#", "S", "S", "H",
	}
)

func randomScript(r *rand.Rand) script {
	part := func(most int) string {
		all := make([]string, 1+r.IntN(most))
		for i := range all {
			all[i] = messages[r.IntN(len(messages))]
			for strings.Contains(all[i], "%") {
				all[i] = strings.Replace(all[i], "%", statements[r.IntN(len(statements))], 1)
			}
		}
		return strings.Join(all, "|")
	}
	s := script{start: "P s " + statements[r.IntN(len(statements))] + "|S|" + part(1), repeated: []string{part(3)}, end: part(1)}
	if r.IntN(2) == 0 {
		s.repeated = append(s.repeated, part(2))
	}
	return s
}

// modes lists the kinds of session that are tested.
var modes = []struct {
	name             string
	pooled, readOnly bool
	standby          string
}{
	{name: "session mode"},
	{name: "transaction mode", pooled: true, standby: "h2"},
	{name: "read-only", pooled: true, readOnly: true},
}

func TestSessionIsLinear(t *testing.T) {
	// The core tracks a limited number of settings, channels and statements, and the work per item grows with
	// their number. The smaller input must therefore reach these limits too.
	const n = 2000
	try := func(s script, mode int) {
		m := modes[mode]
		wantLinear(t, fmt.Sprintf("%s: %+q", m.name, s), n, func(n int) func() {
			start := core.Start{ReadOnly: m.readOnly}
			if m.pooled {
				start.Statements, start.MaxStatements, start.SharesListens = core.NewStatements(), 100, true
			}
			d, input := newDriver(t, start, m.standby), s.bytes(n)
			return func() {
				if !d.run(input) {
					t.Fatalf("%s: %+q: the session hangs", m.name, s)
				}
			}
		})
	}
	for _, s := range knownScripts {
		try(s, 1)
	}
	r := newRand(t)
	scripts := *shapes / 10
	if testing.Short() {
		scripts = len(modes)
	}
	for i := range scripts {
		try(randomScript(r), i%len(modes))
	}
}
