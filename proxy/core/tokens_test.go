package core

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/sqltext"
)

// TestOnlyTokensDecide plays each script again with comments, other case and other spacing in its statements.
// After every step, the same messages must have gone to the same peers, and the pins must be the same.
func TestOnlyTokensDecide(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		plain, varied := newPlay(t), make([]*play, 8)
		for i := range varied {
			varied[i] = newPlay(t)
		}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			report := plain.command(t, d)
			for seed, p := range varied {
				step := *d
				if d.Cmd == "client" {
					step.Input = ""
					for line := range strings.Lines(d.Input) {
						p.unread = append(p.unread, variedMessage(t, strings.TrimSpace(line), uint64(seed))...)
					}
				}
				if got, want := p.decisions(p.command(t, &step)), plain.decisions(report); got != want {
					d.Fatalf(t, "with seed %d:\n%s\nwant:\n%s", seed, got, want)
				}
			}
			return report
		})
	})
}

// variedMessage is like clientMessage, but varies the SQL of a Query or Parse.
func variedMessage(t *testing.T, line string, seed uint64) []byte {
	switch word, rest, _ := strings.Cut(line, " "); word {
	case "Q":
		return pgwire.AppendQuery(nil, sqltext.Vary(rest, seed))
	case "P":
		name, sql, _ := strings.Cut(rest, " ")
		line = "P " + name + " " + sqltext.Vary(sql, seed)
	}
	return clientMessage(t, line)
}

// decision matches the parts of a report that do not repeat SQL.
var decision = regexp.MustCompile(`(?m)^(client< E \w+|\w+< \w|(wants|gives back|waits|listens to|wrote|closed|catalog changed)\b.*)`)

func (p *play) decisions(report string) string {
	return fmt.Sprintf("%s\npins %b", strings.Join(decision.FindAllString(report, -1), "\n"), p.core.settings.pins)
}

func TestPinsAfterSet(t *testing.T) {
	const level = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL "
	for _, c := range []struct {
		login, queries string
		want           pin
	}{
		{"", `SET /* A\B::c pg_temp */ search_path = wiki`, 0},
		{"", `SET timezone = E'\125TC'`, 0},
		{"", `SET /* a */ search_path = E'pg\_temp'`, pinTemporary | pinUnknown},
		{"", `SET search_path = '/*', 'pg_temp', '*/'`, pinTemporary | pinUnknown},
		{"", level + "READ COMMITTED", 0},
		{"", "SET work_mem = 64; SET default_transaction_isolation TO 'Read Committed'", 0},
		{"", "SET default_transaction_isolation = /* 'read committed' */ serializable", pinIsolation},
		{"", level + "READ COMMITTED; " + level + "REPEATABLE READ", pinIsolation},
		{"", level + "READ COMMITTED, ISOLATION LEVEL SERIALIZABLE", pinIsolation},
		{"", level + "READ COMMITTED, READ ONLY", pinIsolation},
		{"", level + "SERIALIZABLE|" + level + "READ COMMITTED", 0},
		{"", level + "SERIALIZABLE|RESET default_transaction_isolation", 0},
		{"", level + "SERIALIZABLE|RESET ALL", 0},
		{"", level + "SERIALIZABLE|BEGIN|RESET ALL|ROLLBACK", pinIsolation},
		{"", level + "SERIALIZABLE|BEGIN|" + level + "READ COMMITTED|ROLLBACK", pinIsolation},
		{"repeatable read", level + "READ COMMITTED", pinIsolation},
	} {
		p, status := newPlay(t), "I"
		p.env.isolation = c.login
		for sql := range strings.SplitSeq(c.queries, "|") {
			if strings.Contains(p.command(t, &datadriven.TestData{Cmd: "client", Input: "Q " + sql}), "wants") {
				p.command(t, &datadriven.TestData{Cmd: "attach", CmdArgs: []datadriven.CmdArg{{Key: "primary"}}})
			}
			tag, _, _ := strings.Cut(sql, " ")
			if next, ok := map[string]string{"BEGIN": "T", "ROLLBACK": "I"}[tag]; ok {
				status = next
			}
			p.command(t, &datadriven.TestData{Cmd: "primary", Input: strings.Repeat("C "+tag+"\n", 1+strings.Count(sql, ";")) + "Z " + status})
		}
		if got := p.core.settings.pins; got != c.want {
			t.Errorf("pins after %q with login level %q = %b, want %b", c.queries, c.login, got, c.want)
		}
	}
}
