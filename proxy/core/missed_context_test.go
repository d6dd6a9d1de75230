package core

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// steps runs commands of TestScripts in the form "command arguments: line|line", and returns their output.
func (p *play) steps(t *testing.T, steps ...string) string {
	t.Helper()
	var out strings.Builder
	for _, step := range steps {
		line, input, _ := strings.Cut(step, ": ")
		cmd, args, err := datadriven.ParseLine(line)
		if err != nil {
			t.Fatal(err)
		}
		out.WriteString(p.command(t, &datadriven.TestData{Cmd: cmd, CmdArgs: args, Input: strings.ReplaceAll(input, "|", "\n")}))
	}
	return out.String()
}

// These are the fates of a write that follows a failed batch.
const (
	writeRuns   = "the write runs"
	writeFails  = "the write fails"
	sessionEnds = "the session ends"

	nextWrite = "Q INSERT INTO u2 VALUES (1)"
)

// fate returns what has become of nextWrite, given the session's output.
func (p *play) fate(out string) string {
	switch {
	case strings.Contains(out, "primary< "+nextWrite):
		return writeRuns
	case p.core.Closed():
		return sessionEnds
	case p.core.Paused():
		return writeRuns
	}
	return writeFails
}

// TestMissedContext fails each kind of batch in each way. The client's input arrives before the error up to each of
// its messages, and the rest afterward.
func TestMissedContext(t *testing.T) {
	run := func(sql string) string { return "P - " + sql + "|B - -|E -|" }
	batches := map[string]string{
		"Q INSERT INTO t VALUES (1)":                      writeRuns,
		"Q BEGIN; DELETE FROM t; COMMIT":                  writeRuns,
		run("SELECT set_config('a.b', 'c', true)") + "S":  writeRuns,
		run("BEGIN") + run("COMMIT") + "S":                writeRuns,
		"P s SET ROLE a|S":                                writeRuns,
		"Q BEGIN|Q SET ROLE a|Q ROLLBACK":                 writeRuns,
		"Q BEGIN|Q SET LOCAL ROLE a|Q COMMIT":             writeRuns,
		"Q BEGIN":                                         writeFails,
		"Q BEGIN|Q BEGIN":                                 writeFails,
		"Q BEGIN|Q COMMIT AND CHAIN":                      writeFails,
		"Q BEGIN|" + run("COMMIT") + run("BEGIN") + "S":   writeFails,
		"Q BEGIN; DELETE FROM t":                          writeFails,
		"Q BEGIN; COMMIT; START TRANSACTION":              writeFails,
		run("BEGIN") + "S":                                writeFails,
		run("BEGIN") + "H|S":                              writeFails,
		run("DELETE FROM t") + run("BEGIN") + "S":         writeFails,
		"P b BEGIN|P c COMMIT|H|B - b|E -|S":              writeFails,
		"Q BEGIN|Q SET ROLE a|Q COMMIT":                   sessionEnds,
		"Q BEGIN|Q SET ROLE a|Q COMMIT; SELECT 1":         sessionEnds,
		"Q BEGIN|Q SELECT pg_advisory_lock(1)|Q ROLLBACK": sessionEnds,
		run("DELETE FROM t") + run("SET ROLE a") + "S":    sessionEnds,
		"Q SET ROLE a; DELETE FROM t":                     sessionEnds,
		"Q BEGIN|Q SELECT unknown()|Q ROLLBACK":           sessionEnds,
		"Q BEGIN|Q DO LANGUAGE plperl ''|Q ROLLBACK":      sessionEnds,
		"Q BEGIN|F|Q ROLLBACK":                            sessionEnds,
		"F":                                               sessionEnds,
	}
	for _, sql := range []string{
		"SET search_path = a", "SET ROLE a", "RESET ROLE", "RESET work_mem", "RESET ALL", "DISCARD ALL",
	} {
		batches["Q "+sql], batches[run(sql)+"S"] = writeRuns, writeRuns // the script deferred_settings shows what precedes the write
	}
	for _, sql := range []string{
		"SET seed = 0.5", "SELECT set_config('a.b', 'c', false)", "SELECT asks()",
		"CREATE TEMP TABLE u2 (n int)", "SELECT pg_advisory_lock(1)", "LISTEN a", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "LOAD 'a'",
	} {
		batches["Q "+sql], batches[run(sql)+"S"] = sessionEnds, sessionEnds
	}
	for _, way := range []struct {
		name          string
		before, fails []string
	}{
		{"no primary", nil, []string{"refuse primary"}},
		{"full pool", []string{"share"}, []string{"refuse primary"}},
		{"held back", []string{"attach primary", "suspend"}, []string{"fail-queued", "drain off"}},
	} {
		for batch, want := range batches {
			messages := strings.Split(batch+"|"+nextWrite, "|")
			for early := 1; early <= len(messages); early++ {
				p := newPlay(t)
				p.steps(t, way.before...)
				out := p.steps(t, "client: "+strings.Join(messages[:early], "|"))
				if !p.core.Paused() && early < len(messages) {
					continue // the batch does not wait for a server yet
				}
				out += p.steps(t, way.fails...) + p.steps(t, "client: "+strings.Join(messages[early:], "|"))
				if got := p.fate(out); got != want {
					t.Errorf("%s after %d messages of %s: %s, want that %s\n%s", way.name, early, batch, got, want, out)
				}
			}
		}
	}
}

// TestMissedContextOnServer covers the failures of batches and transactions that a server has begun.
func TestMissedContextOnServer(t *testing.T) {
	const (
		primary  = "attach primary\n"
		inTx     = primary + "client: Q BEGIN\nprimary: C BEGIN|Z T\n"
		hasSet   = inTx + "client: Q SET ROLE a\nprimary: C SET|Z T\n"
		hasLock  = primary + "client: Q SELECT pg_advisory_lock(1)\nprimary: C SELECT 1|Z I\nprimary: value lock|C SELECT 1|Z I\n"
		overdue  = "client: Q DELETE FROM t\noverdue\nprimary: E 57014|Z E\n"
		readOnly = "read-only\nattach primary\n"
		standby  = "env choose=h2\nclient: Q BEGIN READ ONLY\nattach standby\n"
	)
	if out := newPlay(t).steps(t, strings.Split(hasLock+"suspend\nclient: Q BEGIN\nfail-queued", "\n")...); !strings.HasSuffix(out, "canceled\nclient< Z E\n") {
		t.Errorf("the BEGIN of a lock's holder gives\n%swant an error and a failed transaction", out)
	}
	// beforeOverdue completes sql in the implicit transaction that a limit then aborts.
	beforeOverdue := func(sql, response string) string {
		return primary + "client: P - " + sql + "|B - -|E -|P - DELETE FROM t|B - -|E -|S\noverdue\nprimary: 1|2|" + response + "|1|2|E 57014|Z I"
	}
	for script, want := range map[string]string{
		primary + "client: Q DELETE FROM t\nlost primary":                                                       writeRuns,
		primary + "client: Q BEGIN; DELETE FROM t\nlost primary":                                                writeFails,
		primary + "client: Q BEGIN\nlost primary\nrefuse primary":                                               writeFails,
		primary + "client: Q BEGIN|Q TABLE t\nlost primary\nrefuse primary":                                     writeFails,
		primary + "client: Q SET ROLE a\nlost primary\nrefuse primary":                                          writeRuns,
		primary + "client: Q SET ROLE a\nlost primary crash":                                                    writeRuns,
		primary + "client: F\nlost primary":                                                                     sessionEnds,
		inTx + "client: Q SELECT unknown()\nprimary: C SELECT 1|Z T\nlost primary\nclient: Q ROLLBACK":          sessionEnds,
		primary + "client: Q SET ROLE a; DELETE FROM t\nlost primary":                                           sessionEnds,
		primary + "client: P - DELETE FROM t|B - -|E -\nlost primary\nclient: Q BEGIN|S":                        writeFails,
		inTx + "client: Q DELETE FROM t; DELETE FROM t\nlost primary":                                           writeFails,
		inTx + "client: Q COMMIT\nlost primary":                                                                 writeRuns,
		inTx + "client: Q CREATE TEMP TABLE u2 ()\nprimary: C CREATE TABLE|Z T\nlost primary\nclient: Q COMMIT": sessionEnds,
		hasSet + "lost primary\nclient: Q ROLLBACK":                                                             writeRuns,
		hasSet + "lost primary\nclient: Q COMMIT":                                                               sessionEnds,
		hasSet + "client: Q COMMIT\nlost primary":                                                               sessionEnds,
		standby + "lost standby\nrefuse primary":                                                                writeFails,

		primary + "client: Q SELECT pg_advisory_lock(1)\nprimary: E 57014|Z I":                                       writeRuns, // as on a direct connection
		primary + "client: Q SELECT pg_advisory_lock(1)\noverdue\nprimary: E 57014|Z I":                              sessionEnds,
		primary + "client: Q DELETE FROM t; BEGIN\noverdue\nprimary: E 57014|Z I":                                    writeFails,
		primary + "client: P - DELETE FROM t|B - -|E -\noverdue\nprimary: 1|2|E 57014\nclient: P - SET ROLE a|B - -": sessionEnds,
		hasSet + overdue + "client: Q COMMIT":                                                                        sessionEnds,
		hasSet + overdue + "client: Q ROLLBACK\nprimary: C ROLLBACK|Z I":                                             writeRuns,
		inTx + overdue + "client: Q SET ROLE a\nprimary: E 25P02|Z E\nclient: Q COMMIT":                              sessionEnds,

		beforeOverdue("SELECT set_config('search_path', 'a', false)", "D a|C SELECT 1"): sessionEnds,
		beforeOverdue("SELECT set_config('search_path', 'a', true)", "D a|C SELECT 1"):  writeRuns,
		beforeOverdue("SELECT asks_path()", "D a|C SELECT 1"):                           sessionEnds,
		beforeOverdue("CREATE TEMP TABLE u2 ()", "C CREATE TABLE"):                      sessionEnds,

		primary + "client: Q BEGIN; SET ROLE a\nprimary: C BEGIN|C SET|Z T\n" + overdue + "client: Q COMMIT": sessionEnds,
		hasSet + overdue + "client: Q ROLLBACK; BEGIN\nprimary: C ROLLBACK|C BEGIN|Z T":                      writeRuns,
		hasSet + overdue + "client: Q ROLLBACK TO s; COMMIT\nprimary: C ROLLBACK|C COMMIT|Z I":               writeRuns,
		hasLock + "client: Q DROP TABLE t\noverdue\nprimary: E 57014|Z I":                                    writeRuns,
		hasLock + "client: Q SELECT pg_advisory_unlock(1)\noverdue\nprimary: E 57014|Z I":                    sessionEnds,

		readOnly + "client: Q BEGIN READ WRITE":                                                         writeFails,
		readOnly + "client: Q BEGIN READ WRITE; TABLE t\nprimary: E 22P02|Z I":                          writeFails,
		readOnly + "client: Q SET ROLE a; SET TRANSACTION READ WRITE\nprimary: E 22P02|Z I":             sessionEnds,
		"client: P b BEGIN|S\nrefuse primary\n" + primary + "client: B - b|E -|S\nprimary: E 26000|Z I": writeFails,
	} {
		p := newPlay(t)
		out := p.steps(t, strings.Split(script+"\nclient: "+nextWrite, "\n")...)
		if got := p.fate(out); got != want {
			t.Errorf("%s\n%s, want that %s\n%s", script, got, want, out)
		}
	}
}

// TestMissedStatements checks that a statement cannot run after a failed batch would have replaced or closed it.
func TestMissedStatements(t *testing.T) {
	for batch, name := range map[string]string{"P - DELETE FROM u2|S": "-", "C S s|P s DELETE FROM u2|S": "s", "Q DEALLOCATE s": "s", "Q DEALLOCATE ALL": "s"} {
		p := newPlay(t)
		p.steps(t, "attach primary", fmt.Sprintf("client: P %s DELETE FROM t|S", name), "primary: 1|Z I", "lost primary", "client: "+batch, "refuse primary")
		if got, want := p.steps(t, "attach primary", "client: B - "+name), "primary< B - "+name+"\n"; got != want {
			t.Errorf("after %s, the Bind gives %q, want %q", batch, got, want)
		}
	}
}
