package core

import (
	"reflect"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestSharedWrites checks that a write to objects shared by all databases is not lost among the transaction's
// other writes.
func TestSharedWrites(t *testing.T) {
	known, unknown, shared := lb.Tables{Known: true, Buckets: []uint16{1}}, lb.Tables{}, lb.Tables{Shared: true}
	for _, writes := range [][]lb.Tables{{shared}, {known, shared}, {unknown, shared}, {shared, unknown}, {shared, known}} {
		var s server
		for _, w := range writes {
			s.addWrites(w)
		}
		if !reflect.DeepEqual(s.writes, []lb.Tables{shared}) {
			t.Errorf("%+v is kept as %+v", writes, s.writes)
		}
	}
}

// TestLeaveNotesWrite checks that a write in flight counts as completed when its session ends, because the server
// may still commit it.
func TestLeaveNotesWrite(t *testing.T) {
	env := &notingEnv{fakeEnv: newPlay(t).env}
	c := New(env)
	c.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
	c.Client(clientMessage(t, "Q INSERT INTO t VALUES (1)"))
	if c.Leave(Primary); !env.notedInFlight || env.inFlight {
		t.Errorf("noted while in flight: %t; still in flight: %t", env.notedInFlight, env.inFlight)
	}
}

// notingEnv records whether a write was noted before it stopped counting as in flight.
type notingEnv struct {
	*fakeEnv
	notedInFlight bool
}

func (e *notingEnv) NoteWrites(tables []lb.Tables) { e.notedInFlight = e.inFlight && len(tables) > 0 }
