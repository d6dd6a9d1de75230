package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// timingEnv is a fakeEnv that records the calls that time a read.
type timingEnv struct {
	*fakeEnv
	asSent bool
	calls  []string
}

func (e *timingEnv) BeginRead(_ uint32, first *[5]time.Duration) bool {
	first[0]++
	e.calls = append(e.calls, fmt.Sprint("begin ", int(first[0])))
	return !e.asSent
}

func (e *timingEnv) EndRead(timedOut bool) { e.calls = append(e.calls, fmt.Sprint("end ", timedOut)) }

func TestReadTimer(t *testing.T) {
	const extended, simple = "P - SELECT * FROM t|B - -|E -|S", "Q SELECT * FROM t"
	for _, c := range []struct {
		name             string
		asSent           bool
		client, response string
		want             []string
	}{
		{"prepared", false, extended, "2|C SELECT 0|Z I", []string{"begin 2", "end false"}},
		{"as sent", true, extended, "1|2|C SELECT 0|Z I", []string{"begin 2", "end false"}},
		{"simple", false, simple, "2|T a|C SELECT 0|Z I", []string{"begin 2", "end false"}},
		{"canceled", false, extended, "2|E 57014|Z I", []string{"begin 2", "end true"}},
		{"lock timeout", false, simple, "E 55P03|Z I", []string{"begin 2", "end true"}},
		{"canceled as sent", true, simple, "E 57014|Z I", []string{"begin 2", "end true"}},
		{"other error", true, extended, "1|2|E 22012|Z I", []string{"begin 2", "end false"}},
		{"second try", false, extended, "E 0A000|Z I|1|2|C SELECT 0|Z I", []string{"begin 2", "end false"}},
		{"write", false, "Q DELETE FROM t", "E 57014|Z I", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newPlay(t)
			env := &timingEnv{fakeEnv: p.env}
			env.prepareMode, env.terms, env.constants = PrepareOn, PrepareTerms{Proof: 1}, true
			p.core = New(env)
			p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
			run := func(client, response string) {
				for m := range strings.SplitSeq(client, "|") {
					p.unread = append(p.unread, clientMessage(t, m)...)
				}
				p.client()
				if p.core.Requests().Conn.Slot == Primary {
					p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
				}
				p.client()
				for m := range strings.SplitSeq(response, "|") {
					p.server(Primary, serverMessage(t, m))
				}
			}
			run(extended, "1|2|C SELECT 0|Z I")
			env.asSent, env.calls = c.asSent, nil
			run(c.client, c.response)
			if !slices.Equal(env.calls, c.want) || !p.core.Idle() {
				t.Errorf("the timer's calls are %q, and the session is idle: %v; want %q and true", env.calls, p.core.Idle(), c.want)
			}
		})
	}
}
