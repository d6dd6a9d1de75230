package core

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// answerers lists the situations in which the core answers a statement itself. Each function sends the batch, and
// makes the core answer it if the core can.
var answerers = []struct {
	name, sql string
	run       func(p *play, send func(lines ...string), batch []string)
}{
	{"housekeeping", "DISCARD PLANS", func(p *play, send func(...string), batch []string) {
		send(batch...)
		p.core.AnswerHousekeeping()
	}},
	{"refused SET", "SET work_mem = 100", refuseBatch},
	{"refused BEGIN", "BEGIN", refuseBatch},
	{"unopened BEGIN", "BEGIN", func(p *play, send func(...string), batch []string) {
		p.env.untilWrite = true
		send(batch...)
	}},
	{"unopened COMMIT", "COMMIT", func(p *play, send func(...string), batch []string) {
		p.env.untilWrite = true
		send("Q BEGIN")
		send(batch...)
	}},
	{"lost transaction", "ROLLBACK", func(p *play, send func(...string), batch []string) {
		refuseBatch(p, send, []string{"Q BEGIN"})
		send("Q TABLE t")
		send(batch...)
	}},
}

func refuseBatch(p *play, send func(...string), batch []string) {
	send(batch...)
	p.core.AttachFailed(Primary, proxyError("53300", "the pool is full"))
}

// TestAnswersOnlyValidMessages checks that all answerers accept the forms that drivers send, and none that PostgreSQL
// rejects. % stands for the statement.
func TestAnswersOnlyValidMessages(t *testing.T) {
	valid := []string{
		"Q %", "Q % ;; -- é", "P - %|B - -|E -|S", "P s %|D S s|B - s|D P -|E -|S", "C S old|C P old|P - %|B - -|E -|C S -|S",
		`P - %|raw B \x00\x00\x00\x01\x00\x01\x00\x00\x00\x01\x00\x01|raw E \x00\x00\x00\x00\x01|S`,
	}
	invalid := []string{
		`raw Q %\x00junk`, `raw Q % -- \xff\x00`,
		`raw P \x00%\x00|B - -|E -|S`,
		`raw P \x00%\x00\x00\x00junk|B - -|E -|S`,
		`raw P \x00%\x00\x00\x01\x00\x00\x00\x17|B - -|E -|S`,
		`raw P \x00% -- \xff\x00\x00\x00|B - -|E -|S`,
		`P - %|raw B \x00\x00\x00\x00\x00\x01\x00\x00\x00\x011\x00\x00|E -|S`,
		`P - %|raw B \x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00|E -|S`,
		`P - %|raw B \x00\x00\x00\x00\x00\x00\x00\x01|E -|S`,
		`P - %|raw B \x00\x00\x00\x01\x00\x00\x00\x00|E -|S`,
		`P - %|raw B \x00\x00|E -|S`,
		`P - %|B - -|raw D X\x00|E -|S`,
		`P - %|B - -|raw D P\x00junk|E -|S`,
		`P - %|B - -|D P other|E -|S`,
		`P - %|B - -|raw E \x00|S`,
		`P - %|B - -|E other|S`,
		`raw C X\x00|P - %|B - -|E -|S`,
		`raw C S\xff\x00|P - %|B - -|E -|S`,
		`P s %|P s %|B - s|E -|S`,
		`P - %|B - other|E -|S`,
	}
	for _, a := range answerers {
		misspelled := []string{"Q % junk"}
		if strings.HasPrefix(a.sql, "SET") { // the primary checks it later (deferred_settings.go)
			misspelled = nil
		}
		for _, batch := range slices.Concat(valid, invalid, misspelled) {
			p := newPlay(t)
			p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10, Params: []pgwire.Parameter{{Name: "client_encoding", Value: "UTF8"}}})
			send := func(lines ...string) {
				p.take(nil)
				p.report()
				for _, line := range lines {
					p.unread = append(p.unread, clientMessage(t, line)...)
				}
				p.client()
			}
			a.run(p, send, strings.Split(strings.ReplaceAll(batch, "%", a.sql), "|"))
			p.take(nil)
			p.client()
			got := p.report()
			if succeeded, want := strings.Contains(got, "client< C "), slices.Contains(valid, batch); succeeded != want {
				t.Errorf("%s: %s: success is %t, want %t:\n%s", a.name, batch, succeeded, want, got)
			}
		}
	}
}

func TestValidBegin(t *testing.T) {
	env := newPlay(t).env
	for sql, want := range map[string]bool{
		"BEGIN WORK": true, "; START TRANSACTION READ WRITE;": true, "BEGIN ISOLATION LEVEL READ UNCOMMITTED READ ONLY,NOT DEFERRABLE": true,
		"START": false, "BEGIN, READ ONLY": false, "BEGIN READ ONLY,": false, "BEGIN ISOLATION LEVEL": false, "BEGIN; BEGIN": false,
	} {
		if got := loneBegin([]message{{typ: pgwire.Query, wellFormed: true, verdict: env.Classify([]byte(sql))}}) != nil; got != want {
			t.Errorf("%q is valid: %t, want %t", sql, got, want)
		}
	}
}
