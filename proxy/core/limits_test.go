package core

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// sharing drives a session in transaction mode. Each step sends client messages, attaches a primary
// connection if one is requested, and supplies the server's responses.
type sharing struct {
	*play
	t *testing.T
}

func newSharing(t *testing.T) *sharing {
	t.Helper()
	p := newPlay(t)
	p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 1000})
	return &sharing{p, t}
}

// step runs one exchange and reports whether the session released its primary connection afterward.
func (p *sharing) step(client, answers []string) (gaveBack bool) {
	p.t.Helper()
	var sent []byte
	for _, line := range client {
		sent = append(sent, clientMessage(p.t, line)...)
	}
	for len(sent) > 0 { // send at most one read buffer at a time, as the proxy does
		n := min(len(sent), MinBuffer-len(p.unread))
		p.unread, sent = append(p.unread, sent[:n]...), sent[n:]
		p.client()
		if p.core.Requests().Conn.Slot == Primary {
			p.ids++
			p.core.Attach(Primary, Attachment{Backend: "h1", ID: p.ids, Fresh: true})
			p.take(nil)
			p.client()
		}
	}
	for _, a := range answers {
		p.server(Primary, serverMessage(p.t, a))
		if owed := p.core.exchange.server[Primary].next(); owed != nil && owed.hidden && owed.kind == pgwire.Describe {
			p.server(Primary, append(serverMessage(p.t, "t"), serverMessage(p.t, "n")...))
		}
		p.client() // resume messages that waited for this response
	}
	p.client()
	for {
		for _, d := range released(p.core) {
			gaveBack = gaveBack || d.Slot == Primary
		}
		owed := p.core.exchange.server[Primary].next()
		switch {
		case owed == nil || !owed.hidden:
			return gaveBack
		case owed.kind == pgwire.Close:
			p.server(Primary, serverMessage(p.t, "3"))
		default:
			p.server(Primary, serverMessage(p.t, "Z I"))
		}
	}
}

func (p *sharing) want(what string, got, want bool) {
	p.t.Helper()
	if got != want {
		p.t.Errorf("%s: given back %v, want %v", what, got, want)
	}
}

// TestUnkeptStatementBinds checks that a prepared statement too large to retain pins the session to its
// connection.
func TestUnkeptStatementBinds(t *testing.T) {
	large := "INSERT INTO t VALUES (" + strings.Repeat("1,", maxLongStatement/2) + "1)"
	for _, name := range []string{"s", "-"} {
		p := newSharing(t)
		parsed := []string{"1", "Z I"}
		p.want("small", p.step([]string{"P " + name + " INSERT INTO t VALUES (1)", "S"}, parsed), true)
		if name == "s" {
			p.want("closed", p.step([]string{"C S s", "S"}, []string{"3", "Z I"}), true)
		}
		p.want("large", p.step([]string{"P " + name + " " + large, "S"}, parsed), false)
		p.want("another one", p.step([]string{"P other INSERT INTO t VALUES (2)", "S"}, []string{"1", "Z I"}), false)
		if name == "s" {
			p.want("closed", p.step([]string{"C S s", "S"}, []string{"3", "Z I"}), true)
		} else {
			p.want("replaced", p.step([]string{"P - INSERT INTO t VALUES (1)", "S"}, parsed), true)
		}
		if n := &p.core.statements; n.unretained != 0 {
			t.Errorf("%d unkept statements are left", n.unretained)
		}
	}
}

// TestKeptIsBounded checks that the memory for retained statements stays within maxRetained.
func TestKeptIsBounded(t *testing.T) {
	padding := strings.Repeat("x", 32<<10)
	for _, sql := range []bool{false, true} {
		p := newSharing(t)
		n := &p.core.statements
		for i := range 2 * maxRetained / len(padding) {
			if sql {
				p.step([]string{fmt.Sprintf("Q PREPARE s%d AS INSERT INTO t VALUES ('%s')", i, padding)}, []string{"C PREPARE", "Z I"})
			} else {
				p.step([]string{fmt.Sprintf("P s%d INSERT INTO t VALUES ('%s')", i, padding), "S"}, []string{"1", "Z I"})
			}
			if n.retainedBytes > maxRetained {
				t.Fatalf("%d bytes are kept", n.retainedBytes)
			}
		}
		if n.retainedBytes < maxRetained/2 || n.unretained == 0 {
			t.Errorf("%d bytes are kept, %d statements are not", n.retainedBytes, n.unretained)
		}
		n.drop("")
		if n.retainedBytes != 0 || n.unretained != 0 {
			t.Errorf("%d bytes are kept, %d statements are not, of none", n.retainedBytes, n.unretained)
		}
	}
}

// TestSettingsAreBounded checks that a transaction that exceeds maxSettings pins the session and makes its
// connection unusable for others.
func TestSettingsAreBounded(t *testing.T) {
	value := strings.Repeat("x", maxSettings/4)
	p := newSharing(t)
	done := []string{"C SET", "Z I"}
	p.want("one", p.step([]string{"Q SET search_path = '" + value + "'"}, done), true)
	p.want("begin", p.step([]string{"Q BEGIN"}, []string{"C BEGIN", "Z T"}), false)
	for i := range 10 {
		p.step([]string{fmt.Sprintf("Q SET search_path = '%d%s'", i, value)}, []string{"C SET", "Z T"})
		if n := len(p.core.settings.uncommitted); n > 3 {
			t.Fatalf("%d settings are kept", n)
		}
	}
	p.want("commit", p.step([]string{"Q COMMIT"}, []string{"C COMMIT", "Z I"}), false)
	if l := p.core.exchange.releaseState(Primary, false); l.Disposal == Reuse {
		t.Error("the next session gets settings of which nobody knows")
	}
}

// yieldingEnv is an Env whose Yield always returns true.
type yieldingEnv struct{ *fakeEnv }

func (yieldingEnv) Yield() bool { return true }

// TestClientYields checks that Client leaves the rest of a pipeline for the next call when it yields, and
// that every call makes progress.
func TestClientYields(t *testing.T) {
	core := New(yieldingEnv{newPlay(t).env})
	core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
	message := clientMessage(t, "Q INSERT INTO t VALUES (1)")
	for rest := bytes.Repeat(message, 100); len(rest) > 0; {
		n := core.Client(rest)
		core.ToServer(Primary).Take(nil, rest)
		if rest = rest[n:]; n == 0 || n > yieldEvery*len(message) || core.Paused() != (len(rest) > 0) {
			t.Fatalf("%d bytes were taken and %d left; paused: %v", n, len(rest), core.Paused())
		}
	}
}
