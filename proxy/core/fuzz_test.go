package core

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// FuzzCore feeds the core arbitrary client and server bytes, in arbitrary pieces and order, and closes
// connections in between. The core must not panic or stop making progress. It must behave the same whether it
// receives the messages of a piece together or one at a time.
func FuzzCore(f *testing.F) {
	q := pgwire.AppendQuery(nil, "SELECT 1")
	begin := pgwire.AppendQuery(nil, "BEGIN READ ONLY")
	parse := pgwire.AppendSync(pgwire.AppendParse(nil, "s", "SELECT 1", nil))
	ready := pgwire.AppendReadyForQuery(nil, 'I')
	failed := append(pgwire.AppendError(nil, "ERROR", "25006", "text", "", ""), ready...)
	rows := roundTripOf(f, []string{"Q SELECT 1", "Q SELECT 2"}, []string{"T", "D a", "D b", "D c", "C SELECT 3", "Z I", "d a", "d b"})
	copies := roundTripOf(f, []string{"Q COPY t FROM STDIN", "d a", "d b", "d c", "c", "d d"}, []string{"G", "C COPY 3", "Z I"})
	f.Add(q, ready, ready, []byte{0, 2, 9, 7})
	f.Add(append(begin, q...), ready, failed, []byte{0, 1, 5, 2, 9, 0, 6, 1})
	f.Add(append(parse, parse...), append([]byte{'1', 0, 0, 0, 4}, ready...), failed, []byte{3, 0, 5, 1, 5, 2, 5, 4})
	f.Add(rows.client, rows.server, rows.server, []byte{128, 5, 250, 250})
	f.Add(copies.client, copies.server, copies.server, []byte{64, 17, 250, 250})
	plain := roundTripOf(f, []string{"P - SELECT 1 FROM t", "B - -", "D P -", "E -", "S"}, []string{"1", "E 0A000", "Z I", "1", "2", "T", "C SELECT 0", "Z I"})
	f.Add(plain.client, plain.server, plain.server, []byte{248, 5, 250, 5, 249, 249, 249})
	f.Fuzz(func(t *testing.T, client, primary, standby, order []byte) {
		order = order[:min(len(order), 200)]
		compareFeeds(t, false, client, primary, standby, order)
		compareFeeds(t, true, client, primary, standby, order)
		feedPrepared(t, client, primary, standby, order)
	})
}

const importSQL = "SET TRANSACTION SNAPSHOT '00000003-0000001B-1'"

// TestFeeds runs the checks of FuzzCore on random sequences of well-formed messages.
func TestFeeds(t *testing.T) {
	fromClient := []string{
		"Q SELECT 1 FROM t", "Q INSERT INTO t VALUES (1)", "Q COPY t FROM STDIN", "P - SELECT 1 FROM t", "B - -", "E -", "S", "H",
		"Q BEGIN", "P - BEGIN", "d data", "d more", "d", "c", "f",
	}
	fromServer := []string{"1", "2", "T", "D row", "D", "D longer row", "d data", "d", "G", "H", "C SELECT 1", "Z I", "Z T", "Z E", "E 0A000", "E 57014", "c"}
	for seed := range uint64(5000) {
		if seed == 4000 { // the remaining sessions import snapshots and see reloads
			fromClient = []string{"Q BEGIN", "Q BEGIN READ ONLY", "Q SET LOCAL a.b = 1", "Q " + importSQL, "P - " + importSQL, "B - -", "E -", "S", "Q SELECT 1 FROM t", "Q COMMIT"}
			fromServer = []string{"1", "2", "C BEGIN", "C SET", "S TimeZone CET", "Z I", "Z T", "Z T", "Z E", "E 22023"}
		}
		r := rand.New(rand.NewPCG(seed, 2))
		stream := func(words []string, encode func(testing.TB, string) []byte) (b []byte) {
			for range r.IntN(30) {
				word := words[r.IntN(len(words))]
				for range 1 + r.IntN(3) {
					b = append(b, encode(t, word)...)
				}
			}
			return b
		}
		order := make([]byte, 40)
		for i := range order {
			order[i] = byte(r.IntN(32)<<3 + r.IntN(6)) // choose no failure events
		}
		compareFeeds(t, seed%2 == 1, stream(fromClient, clientMessage), stream(fromServer, serverMessage), stream(fromServer, serverMessage), order)
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

// compareFeeds gives two sessions the same input in the same order, one of them a message at a time, and
// checks that they behave the same.
func compareFeeds(t *testing.T, pooled bool, client, primary, standby, order []byte) {
	t.Helper()
	fed := [2]*feed{}
	for i := range fed {
		fed[i] = &feed{play: newPlay(t), client: client, server: [...][]byte{Primary: primary, Standby: standby}}
		fed[i].env.choose, fed[i].env.untilWrite = "h2", true
		fed[i].env.readsAlone, fed[i].env.snapshotOn = true, "h3"
		fed[i].env.absent, fed[i].env.snapshots, fed[i].env.signals = len(primary)%4 == 3, len(standby)%2 == 0, true
		if pooled {
			fed[i].core.Begin(Start{Statements: NewStatements(), MaxStatements: 2})
			continue
		}
		fed[i].core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
	}
	fed[1].singly = true
	for i, o := range order {
		a, b := fed[0].step(t, o), fed[1].step(t, o)
		if a != b {
			t.Fatalf("event %d of %v, with the messages at once:\n%s\none by one:\n%s", i, order, a, b)
		}
		if fed[0].core.Closed() {
			return
		}
	}
	fed[0].core.ClientGone()
}

// feedPrepared gives the input to a session that prepares plain reads. Its behavior depends on how the input is
// split, so only the checks of each step apply.
func feedPrepared(t *testing.T, client, primary, standby, order []byte) {
	t.Helper()
	f := &feed{play: newPlay(t), client: client, server: [...][]byte{Primary: primary, Standby: standby}}
	f.env.choose = []string{"", "h2"}[len(order)%2]
	f.env.set(t, "prepare", "1")
	f.core.Begin(Start{Statements: NewStatements(), MaxStatements: 2})
	for i := 0; i < len(order) && !f.core.Closed(); i++ {
		f.step(t, order[i])
	}
}

// checkPlaceholders checks that the shared placeholders noServer and noColdState were not modified.
func checkPlaceholders(t *testing.T) {
	t.Helper()
	if !reflect.DeepEqual(noServer, &server{}) || !reflect.DeepEqual(noColdState, &coldState{}) {
		t.Fatalf("something was noted of nothing: %+v, %+v", noServer, noColdState)
	}
}

// feed is a session together with the bytes that its client and servers have yet to send.
type feed struct {
	*play
	client []byte
	server [Standby + 1][]byte
}

// step performs one event and returns a description of the result.
func (f *feed) step(t *testing.T, o byte) string {
	f.arbitrary = true
	size := int(o>>3) + 1
	slot := None
	switch o & 7 {
	case 0, 3:
		n := min(size*4, len(f.client))
		f.unread = append(f.unread, f.client[:n]...)
		f.client = f.client[n:]
	case 1:
		slot = Primary
	case 2:
		slot = Standby
	case 4:
		f.core.ServerLost(Standby, LossPlain)
	case 5:
		if want := f.core.Requests().Conn; want.Slot != None {
			f.core.Attach(want.Slot, Attachment{Backend: want.Standby, ID: uint64(o), Fresh: o&8 == 0})
		}
	case 6:
		if slot := f.core.Requests().Conn.Slot; slot != None {
			f.core.AttachFailed(slot, proxyError("57P03", "no server"))
		}
	case 7:
		f.env.mark++
		f.core.StopWaiting()
	}
	if slot != None {
		n := min(size*2, len(f.server[slot]))
		if f.core.exchange.server[slot].attached() {
			f.play.server(slot, f.server[slot][:n])
		}
		f.server[slot] = f.server[slot][n:]
	}
	f.take(nil)
	f.play.client()
	f.env.events = slices.Compact(f.env.events) // more calls into the core cause more sample requests
	return f.report() + f.inside(t)
}

// inside returns a description of the session's internal state.
func (f *feed) inside(t *testing.T) string {
	c := f.core
	for _, slot := range []Slot{Primary, Standby} {
		if s := c.exchange.server[slot]; s.clientPending < 0 || s.clientPending > s.pending() {
			t.Fatalf("%v: %d of %d answers are the client's", slot, s.clientPending, s.pending())
		}
	}
	checkPlaceholders(t)
	if len(c.exchange.replay.buf) > 2*maxQueued {
		t.Fatalf("%d bytes are kept for the primary", len(c.exchange.replay.buf))
	}
	if c.input.malformed {
		return "" // malformed input is queued in whatever pieces it arrives
	}
	readOnly, first := c.exchange.txOnStandby, c.exchange.txOnStandby.first
	readOnly.first = nil // the pointer differs between sessions
	return fmt.Sprintf("%d queued, log %x %d told %t incomplete %t %d %d, state %d, read only %v, first %v",
		c.input.queuedLen, crc32.ChecksumIEEE(c.exchange.replay.buf), len(c.exchange.replay.messages), c.exchange.replay.resultSent, c.exchange.replay.incomplete, c.exchange.replay.forwarded.responses, c.exchange.replay.toSkip.responses,
		c.exchange.tx, readOnly, first)
}
