package session

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// TestScripts plays client and servers of one session. The commands:
//
//	client              messages of the client, one a line (clientMessage)
//	primary, standby    messages of that server (serverMessage)
//	attach SLOT [used]  gives the connection that the core waits for; written: others have left
//	                    values of sequences there, left: anything, temporary: a temporary table; own: that of an earlier
//	                    attachment which the core wants; returned: the one that was given back last,
//	                    by whatever session, also with left
//	                    defaults=(NAME,VALUE): a login gets that by now
//	linger              StopLingering
//	refuse SLOT         it cannot be had
//	shown [lacks|never] the primary shows all that the standby has shown, or not yet
//	lost SLOT           the connection has ended
//	shutdown-checked [administrator]
//	                    why the primary has sent 57P01
//	gone                the client has ended
//	env KEY=VALUE...    choose: the standby to choose; mark, round, lsn, h2: samples; long-wait: the pool has a queue;
//	                    isolation: the default of the role;
//	                    volatile: a function that writes from now on, and the only one
//	give-up             StopWaiting
//	drain on|off        the primary is about to become a standby, or is not any more
//	end                 the session is ended by an operator
//	initial-params      the client was told that TimeZone is UTC and DateStyle ISO
//	read-only           the session has come by the read-only port; "attach primary writable" is no standby,
//	                    and with "env reading=on" the catalog is being read
//	share [listens]     the session is in transaction mode; listens: one connection listens for all; room=N: a connection
//	                    keeps so many prepared statements
//	joined [refused]    that one listens to what the session wants
//	notify              its notifications: process, channel and payload
//	listens-lost        it was lost, and the session is to end
//	session             another session begins, with the shared statements of those before
//
// Each prints what came out since: bytes by peer, then what the core waits for. It must
// be the same whether the core is given the messages one by one or all at once.
func TestScripts(t *testing.T) {
	for _, singly := range []bool{true, false} {
		datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
			p := newPlay(t)
			p.singly = singly
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				return p.command(t, d)
			})
		})
	}
}

// play is one session under test with its surroundings.
type play struct {
	core   *Core
	env    *fakeEnv
	unread []byte              // of the client
	rest   [Standby + 1][]byte // of the servers
	got    [Standby + 1]strings.Builder
	ids    uint64

	start      Start
	statements *Statements
	returned   *ConnState // of the connection that was given back last

	draining bool
	singly   bool // the core is given one message at a time
}

func newPlay(t testing.TB) *play {
	t.Helper()
	classifier, err := lb.NewClassifier(lb.Default())
	if err != nil {
		t.Fatal(err)
	}
	env := &fakeEnv{classifier: classifier, proof: 1, samples: &cluster.Samples{Primary: "h1", Timeline: 1}}
	env.catalog = lbtest.Catalog(lbtest.Schema{Tables: []string{"t", "u2", "unlogged"}, Functions: []lbtest.Function{
		{Name: "count"},
		{Name: "lower"},
		{Name: "now"},
		{Name: "nextval", Volatile: true, Argument: true},
		{Name: "f", Volatile: true},
		{Name: "unproven", Volatile: true},
		{Name: "asks", Volatile: true},
		{Name: "asks_path", Volatile: true},
		{Name: "asks_roles", Volatile: true},
		{Name: "asks_replica", Volatile: true},
		{Name: "sets_zone", Volatile: true},
		{Name: "newer"},
	}})
	return &play{core: New(env), env: env}
}

func (p *play) command(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	slot := map[string]Slot{"primary": Primary, "standby": Standby}
	switch d.Cmd {
	case "client":
		for line := range strings.Lines(d.Input) {
			p.unread = append(p.unread, clientMessage(t, strings.TrimSpace(line))...)
		}
	case "primary", "standby":
		var b []byte
		for line := range strings.Lines(d.Input) {
			if b = append(b, serverMessage(t, strings.TrimSpace(line))...); line[0] == 'Z' { // the next batch may have waited for that
				p.server(slot[d.Cmd], b)
				p.client()
				b = nil
			}
		}
		p.server(slot[d.Cmd], b)
	case "attach":
		s := slot[d.CmdArgs[0].Key]
		want := p.core.Requests().Conn
		backend := want.Standby
		if backend == "" {
			backend = "h1"
		}
		p.ids++
		a := Attachment{Backend: backend, ID: p.ids, Fresh: !d.HasArg("used"), Writable: d.HasArg("writable")}
		if want.Exact && d.HasArg("own") {
			a.ID, a.Uses, a.State = want.ID, want.Uses+1, &ConnState{residue: residueSequences}
		} else if d.HasArg("returned") {
			if a.State = p.returned; d.HasArg("left") {
				a.State.inherited |= residueAny
			}
		} else if d.HasArg("left") {
			a.State = &ConnState{inherited: residueAny}
		} else if d.HasArg("compiled") {
			a.State = &ConnState{path: loginPath}
		} else if d.HasArg("written") {
			a.State = &ConnState{inherited: residueSequences}
		}
		for _, arg := range d.CmdArgs {
			switch arg.Key {
			case "restores":
				a.Restores = append(a.Restores, Setting{Name: arg.Vals[0], Value: arg.Vals[1]})
			case "defaults":
				a.Defaults = append(a.Defaults, pgwire.Parameter{Name: arg.Vals[0], Value: arg.Vals[1]})
			}
		}
		p.core.Attach(s, a)
		p.take(nil)
	case "refuse":
		p.core.AttachFailed(slot[d.CmdArgs[0].Key], proxyError("57P03", "no server"))
		p.take(nil)
	case "shown":
		p.core.ShownChecked(p.core.Requests().Shown.Number, len(d.CmdArgs) == 0)
		p.take(nil)
		for i := 0; d.HasArg("never") && i <= maxVisibilityFailures; i++ {
			p.client()
			p.core.StopWaiting()
			p.client()
			p.core.ShownChecked(p.core.Requests().Shown.Number, false)
			p.take(nil)
		}
	case "lost":
		p.core.ServerClosed(slot[d.CmdArgs[0].Key])
		p.take(nil)
	case "gone":
		p.core.ClientGone()
	case "shutdown-checked":
		p.core.ShutdownChecked(d.HasArg("administrator"))
		p.take(nil)
	case "linger":
		p.core.StopLingering()
	case "give-up":
		p.core.StopWaiting()
	case "drain":
		p.draining = d.HasArg("on")
		p.core.SetDraining(p.draining)
	case "initial-params":
		p.start.Params = []pgwire.Parameter{{Name: "TimeZone", Value: "UTC"}, {Name: "DateStyle", Value: "ISO"}}
		p.core.Begin(p.start)
	case "read-only":
		p.start.ReadOnly = true
		p.core.Begin(p.start)
	case "share": // transaction mode
		if p.statements == nil {
			p.statements = NewStatements()
		}
		room := 10
		d.MaybeScanArgs(t, "room", &room)
		p.start.Statements, p.start.MaxStatements, p.start.PID, p.start.SharesListens = p.statements, room, 99, d.HasArg("listens")
		p.core.Begin(p.start)
	case "joined":
		p.core.ChannelsJoined(!d.HasArg("refused"))
	case "notify":
		for line := range strings.Lines(d.Input) {
			p.core.Notify(serverMessage(t, "A "+strings.TrimSpace(line))[pgwire.HeaderLen:])
		}
	case "listens-lost":
		p.core.ListensLost()
	case "session":
		*p = play{singly: p.singly, statements: p.statements, returned: p.returned}
		fresh := newPlay(t)
		p.core, p.env = fresh.core, fresh.env
		return ""
	case "end":
		p.core.End(proxyError("57P01", "ended"))
		p.take(nil)
	case "env":
		for _, a := range d.CmdArgs {
			p.env.set(t, a.Key, strings.Join(a.Vals, ","))
		}
		return ""
	default:
		t.Fatalf("%s: unknown command %q", d.Pos, d.Cmd)
	}
	p.client()
	return p.report()
}

// client gives the core what the client has sent until it takes no more.
func (p *play) client() {
	given := min(p.core.input.queuedLen, len(p.unread)) // less where the session has ended
	for {
		given += p.piece(p.unread[given:], p.core.input.body.left)
		n := p.core.Client(p.unread[:given])
		p.take(p.unread[:given])
		p.unread = p.unread[n:]
		given -= n
		if n == 0 && given == len(p.unread) {
			return
		}
	}
}

func (p *play) server(slot Slot, b []byte) {
	p.rest[slot] = append(p.rest[slot], b...)
	given := 0
	for given < len(p.rest[slot]) {
		s := p.core.exchange.server[slot]
		attached := s.attached()
		given += p.piece(p.rest[slot][given:], s.bytesLeft)
		n := p.core.Server(slot, p.rest[slot][:given])
		if p.draining {
			p.core.SetDraining(true) // as the driver does
		}
		p.take(p.rest[slot][:given])
		p.rest[slot] = p.rest[slot][n:]
		given -= n
		if attached && !s.attached() {
			p.rest[slot] = nil // the connection was given up
		}
	}
}

// piece returns how much of b the core is given at once, where left bytes more of a
// message come first.
func (p *play) piece(b []byte, left int) int {
	if !p.singly {
		return len(b)
	}
	if left == 0 {
		_, n, ok, err := pgwire.Header(b)
		if !ok || err != nil {
			return len(b)
		}
		left = n
	}
	return min(left, len(b))
}

// take collects the outputs of one call.
func (p *play) take(input []byte) {
	outs := [...]*Output{p.core.ToClient(), p.core.ToServer(Primary), p.core.ToServer(Standby)}
	for i, out := range outs {
		for _, piece := range out.Take(nil, input) {
			p.got[i].Write(piece)
		}
	}
}

func (p *play) report() string {
	var b strings.Builder
	for i, name := range [...]string{"client", "primary", "standby"} {
		if raw := p.got[i].String(); raw != "" {
			for _, line := range decode([]byte(raw), i == 0) {
				fmt.Fprintf(&b, "%s< %s\n", name, line)
			}
		}
		p.got[i].Reset()
	}
	want := p.core.Requests()
	if want.Conn.Exact {
		fmt.Fprintf(&b, "that of attachment %d: ", want.Conn.ID)
	}
	if want.Conn.Slot != None {
		fmt.Fprintf(&b, "wants %s %s\n", want.Conn.Slot, want.Conn.Standby)
	}
	if want.Shown.Number > 0 {
		fmt.Fprintf(&b, "asks whether the primary shows what %s has shown\n", want.Shown.Standby)
	}
	for _, d := range released(p.core) {
		p.returned = d.State
		fmt.Fprintf(&b, "gives back %s reusable=%v clean=%v\n", d.Slot, d.Disposal == Reuse, d.Clean)
	}
	if want.Ended != nil {
		b.WriteString("asks what a 57P01 means\n")
	}
	want = p.core.Requests()
	if want.Listen != nil {
		fmt.Fprintf(&b, "listens to %q\n", want.Listen.Names)
		if want.Listen.Waits {
			b.WriteString("waits until that is so\n")
		}
	}
	if want.Sample {
		b.WriteString("waits for a sample\n")
	}
	for _, e := range p.env.events {
		fmt.Fprintln(&b, e)
	}
	p.env.events = nil
	if p.core.Closed() {
		b.WriteString("closed\n")
	}
	return b.String()
}

// released has the core settle, and returns the connections that it has released.
func released(core *Core) []Detachment {
	core.Settle()
	return core.Requests().Released
}

// fakeEnv is a world that the script sets.
type fakeEnv struct {
	classifier *lb.Classifier
	catalog    *lb.Catalog
	scratch    lb.Scratch
	choose     string
	confirms   bool
	listens    bool
	reading    bool // the catalog is being read
	longWait   bool
	awaited    bool   // others wait for connections
	suspects   bool   // nothing is proven
	proof      uint64 // Sharing.Proof
	schema     uint64 // Sharing.Schema
	traits     lb.Traits
	samples    *cluster.Samples
	mark       uint64
	written    uint64
	elsewhere  uint64 // the same of tables that no statement reads
	altered    uint64 // the same of the schema
	bound      *lb.Verdict
	isolation  string // default_transaction_isolation of the role
	clockOff   bool
	noLastVal  bool   // a statement has drawn no number
	readings   uint64 // of the catalog
	events     []string
}

func (e *fakeEnv) wrote([]lb.Tables) { e.event("wrote") }

func (e *fakeEnv) lastWrite(t lb.Tables) uint64 {
	switch {
	case !t.Known:
		return max(e.written, e.elsewhere, e.altered)
	case t.Schema && len(t.Buckets) == 0:
		return e.altered
	}
	return max(e.written, e.altered)
}

func (e *fakeEnv) set(t *testing.T, key, value string) {
	s := *e.samples
	number := func() uint64 {
		n, err := strconv.ParseUint(value, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	switch key {
	case "confirms":
		e.confirms = true
	case "reading":
		e.reading = value == "on"
	case "awaited":
		e.awaited = value == "on"
	case "typed":
		e.traits.TypesByPath = true
	case "proof":
		e.proof = number()
	case "clock-off":
		e.clockOff = true
	case "isolation":
		e.isolation = strings.ReplaceAll(value, "-", " ")
	case "long-wait":
		e.longWait = true
	case "volatile":
		e.catalog = lbtest.Catalog(lbtest.Schema{Tables: []string{"t"}, Functions: []lbtest.Function{{Name: value, Volatile: true}}})
	case "listens":
		e.listens = true
	case "choose":
		e.choose = value
	case "mark":
		e.mark = number()
	case "round":
		s.Round = number()
	case "lsn":
		s.LSN = cluster.LSN(number())
	case "written": // by others: the round that has it
		e.written = number()
	case "written-elsewhere": // to tables that no statement of the script reads
		e.elsewhere = number()
	case "altered": // the schema, by others
		e.altered = number()
	case "timeline":
		s.Timeline = uint32(number())
	default:
		r := cluster.Replayed{Backend: key, Timeline: s.Timeline, LSN: cluster.LSN(number())}
		if r.LSN >= s.LSN {
			r.Round = s.Round
		}
		s.Replayed = []cluster.Replayed{r}
	}
	e.samples = &s
}

func (e *fakeEnv) event(format string, args ...any) {
	e.events = append(e.events, fmt.Sprintf(format, args...))
}

func (e *fakeEnv) Classify(sql []byte) *lb.Verdict {
	if e.suspects {
		w := *e.classifier.Classify(e.catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, sql, &e.scratch)
		w.Clean = false
		return &w
	}
	v := e.classifier.Classify(e.catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, sql, &e.scratch)
	return prove(v.UnderIsolation(e.isolation, sql), string(sql))
}

// prove gives a verdict the proofs of a schema in which the names say what things do: numbered is
// a table with a sequence, unproven and asks are functions that may leave something, sets_zone is one that
// changes TimeZone for its transaction, newer one that keeps plans.
func prove(v *lb.Verdict, sql string) *lb.Verdict {
	w := *v
	has := func(words ...string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(strings.ToLower(sql), word) })
	}
	w.Clean = !has("unproven", "asks")
	w.Asks = has("asks")
	if w.Asks {
		w.AskedSettings = []string{"app.tenant"}
		switch {
		case has("asks_path"):
			w.AskedSettings = []string{"search_path"}
		case has("asks_roles"):
			w.AskedSettings = []string{"role", "session_authorization"}
		case has("asks_replica"):
			w.AskedSettings = []string{"session_replication_role"}
		}
	}
	w.MovesMeaning, w.NoPlans = has("sets_zone"), !has("newer")
	w.NoNextval = !has("nextval", "numbered")
	w.NoCurrval = !has("currval", "lastval")
	w.Reads.Known, w.Writes.Known = true, true
	if has(" from ") {
		w.Reads.Buckets = []uint16{0}
	}
	w.Clock = has("now()")
	w.Untyped = false
	return &w
}

func (*fakeEnv) Synchronous() bool { return false }

func (e *fakeEnv) Sharing() Sharing {
	return Sharing{Proof: e.proof, Schema: e.schema, Traits: e.traits}
}
func (e *fakeEnv) HasWaiters(Slot) bool { return e.awaited }

func (e *fakeEnv) SetConfig(sql []byte) ([]lb.ConfigChange, bool) {
	return lb.SetConfig(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (e *fakeEnv) CheckReadOnly(sql []byte) ReadOnlyCheck {
	switch {
	case e.reading:
		return ReadOnlyPending
	case e.Classify(sql).StaysReadOnly(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}):
		return ReadOnlyProven
	}
	return ReadOnlyUnproven
}

func (*fakeEnv) Yield() bool { return false }

func (e *fakeEnv) Show(name string) string                    { return "SELECT rows of " + name }
func (e *fakeEnv) Choose(string, lb.Target) string            { return e.choose }
func (e *fakeEnv) Samples() *cluster.Samples                  { return e.samples }
func (e *fakeEnv) Mark() uint64                               { return e.mark }
func (e *fakeEnv) RequestSample()                             { e.event("asks for a sample") }
func (e *fakeEnv) MonotonicReads() bool                       { return e.confirms }
func (e *fakeEnv) ReadsOwnWrites() bool                       { return true }
func (e *fakeEnv) LongPoolWait(string) bool                   { return e.longWait }
func (e *fakeEnv) KeepsListening() bool                       { return e.listens }
func (e *fakeEnv) ParameterStatus(Slot, []byte, []byte, bool) {}
func (e *fakeEnv) DenyOnStandby(sql []byte)                   { e.event("denies on standbys: %s", sql) }
func (e *fakeEnv) CatalogReads() uint64                       { return e.readings }
func (e *fakeEnv) CatalogChanged([]byte)                      { e.event("catalog changed") }
func (e *fakeEnv) CloseIdle(Slot)                             { e.event("closes idle connections") }
func (e *fakeEnv) NoteWrites(tables []lb.Tables)              { e.wrote(tables) }
func (e *fakeEnv) NotePrimaryOnly(v *lb.Verdict)              { e.bound = v }
func (e *fakeEnv) IsPrimaryOnly(v *lb.Verdict) bool           { return e.bound != nil }
func (e *fakeEnv) NoteNoLastValue(*lb.Verdict)                { e.noLastVal = true }
func (e *fakeEnv) HasNoLastValue(*lb.Verdict) bool            { return e.noLastVal }
func (e *fakeEnv) ClockOff(string) bool                       { return e.clockOff }
func (e *fakeEnv) SetWritesInFlight([]lb.Tables)              {}
func (e *fakeEnv) LastWrite(t lb.Tables) uint64               { return e.lastWrite(t) }
func (e *fakeEnv) Completed(Slot, []byte)                     {}
func (e *fakeEnv) SuspectPrimary()                            {}
func (e *fakeEnv) Failed(Slot, bool)                          {}
func (e *fakeEnv) Routed(Slot)                                {}
func (e *fakeEnv) Answered(Slot)                              {}

// clientMessage encodes a line: Q sql | P name sql | B portal name | D S|P name |
// E portal rows | C S|P name | S | H | F | d data | c | f | X; "-" is an empty name.
func clientMessage(t testing.TB, line string) []byte {
	word, rest, _ := strings.Cut(line, " ")
	first, second, _ := strings.Cut(rest, " ")
	name := func(s string) string { return strings.TrimSuffix(strings.TrimPrefix(s, "-"), "") }
	switch word {
	case "Q":
		return pgwire.AppendQuery(nil, rest)
	case "P":
		return pgwire.AppendParse(nil, name(first), second, nil)
	case "B":
		body := append([]byte(name(first)), 0)
		body = append(append(body, name(second)...), 0, 0, 0, 0, 0, 0, 0)
		return pgwire.AppendMessage(nil, pgwire.Bind, body)
	case "D":
		return pgwire.AppendDescribe(nil, first[0], name(second))
	case "C":
		return pgwire.AppendClose(nil, first[0], name(second))
	case "E":
		body := append([]byte(name(first)), 0, 0, 0, 0, 0)
		return pgwire.AppendMessage(nil, pgwire.Execute, body)
	case "F":
		return pgwire.AppendMessage(nil, pgwire.FunctionCall, make([]byte, 10))
	case "d", "f":
		return pgwire.AppendMessage(nil, word[0], []byte(rest))
	case "S", "H", "c", "X":
		return pgwire.AppendEmpty(nil, word[0])
	}
	t.Fatalf("unknown client message %q", line)
	return nil
}

// serverMessage encodes a line: a type, and what some types carry. E code [routine|@position].
func serverMessage(t testing.TB, line string) []byte {
	word, rest, _ := strings.Cut(line, " ")
	switch word {
	case "Z":
		return pgwire.AppendReadyForQuery(nil, rest[0])
	case "E":
		if code, position, ok := strings.Cut(rest, " @"); ok {
			return pgwire.AppendMessage(nil, 'E', []byte("SERROR\x00VERROR\x00C"+code+"\x00Mtext\x00P"+position+"\x00\x00"))
		}
		if code, routine, ok := strings.Cut(rest, " "); ok {
			return pgwire.AppendMessage(nil, 'E', []byte("SERROR\x00VERROR\x00C"+code+"\x00Mtext\x00R"+routine+"\x00\x00"))
		}
		return pgwire.AppendError(nil, "ERROR", rest, "text", "", "")
	case "value": // a row of one column
		body := binary.BigEndian.AppendUint32([]byte{0, 1}, uint32(len(rest)))
		return pgwire.AppendMessage(nil, pgwire.DataRow, append(body, rest...))
	case "garbage":
		return make([]byte, pgwire.HeaderLen)
	case "WARNING":
		code, routine, _ := strings.Cut(rest, " ")
		b := pgwire.AppendNotice(nil, "WARNING", code, "text", "", "")
		if routine == "" {
			return b
		}
		return pgwire.AppendMessage(nil, pgwire.NoticeResponse, append(b[pgwire.HeaderLen:len(b)-1:len(b)-1], "R"+routine+"\x00\x00"...))
	case "half-row":
		b := pgwire.AppendMessage(nil, pgwire.DataRow, make([]byte, 10000))
		return b[:9000]
	case "FATAL":
		return pgwire.AppendError(nil, "FATAL", rest, "text", "", "")
	case "C":
		return pgwire.AppendCommandComplete(nil, rest)
	case "row": // a DataRow; | parts the columns
		columns := strings.Split(rest, "|")
		body := []byte{0, byte(len(columns))}
		for _, c := range columns {
			c = strings.TrimSpace(c)
			body = append(binary.BigEndian.AppendUint32(body, uint32(len(c))), c...)
		}
		return pgwire.AppendMessage(nil, pgwire.DataRow, body)
	case "S":
		name, value, _ := strings.Cut(rest, " ")
		return pgwire.AppendParameterStatus(nil, name, value)
	case "A": // process channel payload
		if fields := strings.Fields(rest); len(fields) == 3 {
			pid, _ := strconv.Atoi(fields[0])
			return pgwire.AppendMessage(nil, 'A', append(binary.BigEndian.AppendUint32(nil, uint32(pid)), fields[1]+"\x00"+fields[2]+"\x00"...))
		}
		return pgwire.AppendMessage(nil, 'A', []byte(rest))
	case "1", "2", "3", "t", "T", "n", "s", "I", "D", "d", "c", "G", "H", "N", "V":
		return pgwire.AppendMessage(nil, word[0], []byte(rest))
	}
	t.Fatalf("unknown server message %q", line)
	return nil
}

// decode prints messages in the form in which scripts write them.
func decode(b []byte, toClient bool) (lines []string) {
	for len(b) > 0 {
		typ, n, ok, err := pgwire.Header(b)
		if ok && err == nil && n > len(b) {
			return append(lines, fmt.Sprintf("%d bytes of %c", len(b), typ))
		}
		if !ok || err != nil {
			return append(lines, fmt.Sprintf("bytes %q", b))
		}
		body := b[pgwire.HeaderLen:n]
		b = b[n:]
		line := string(typ)
		switch {
		case toClient && typ == 'E':
			line = fmt.Sprintf("E %s %s", pgwire.ErrorField(body, 'C'), pgwire.ErrorField(body, 'M'))
		case toClient && typ == 'Z':
			line += " " + string(body)
		case toClient && typ == 'A' && len(body) > 4:
			line += fmt.Sprintf(" %d %s", binary.BigEndian.Uint32(body), strings.ReplaceAll(strings.TrimRight(string(body[4:]), "\x00"), "\x00", " "))
		case typ == 'D' && toClient, typ == 'C', typ == 'Q', typ == 'S', typ == 'd':
			line += " " + strings.ReplaceAll(strings.TrimRight(string(body), "\x00"), "\x00", " ")
		case typ == 'P', typ == 'B':
			a, rest, _ := pgwire.CString(body)
			c, _, _ := pgwire.CString(rest)
			line += fmt.Sprintf(" %s %s", nonEmpty(a), nonEmpty(c))
		}
		lines = append(lines, strings.TrimSpace(line))
	}
	return lines
}

func nonEmpty(b []byte) string {
	if len(b) == 0 {
		return "-"
	}
	return string(b)
}
