package session

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// TestScripts runs the scripts in testdata/scripts, which play the client and the servers of a session. The
// commands are:
//
//	client               send client messages, one per line (see clientMessage)
//	primary, standby     send messages from that server (see serverMessage)
//	attach SLOT [OPTION] attach the requested connection; the options are:
//	    used               the connection is not fresh
//	    written            other sessions left sequence values in it
//	    left               other sessions left state that needs a reset
//	    compiled           other sessions compiled functions on it
//	    own                it is the connection of the session's last write
//	    returned           it is the connection that any session released last
//	    writable           for a read-only session, the server is the primary
//	    defaults=(N,V)     a new login reports value V for parameter N
//	    restores=(N,V)     the session's login had value V for setting N
//	refuse SLOT          fail the connection request
//	lost SLOT            close the server connection
//	linger               call StopLingering
//	fail-queued          cancel a batch that waits for the end of a drain
//	give-up              call StopWaiting
//	shown [lacks|never]  answer the visibility check: success, one failure, or failure until the limit
//	shutdown-checked [administrator]
//	                     report why the primary sent 57P01
//	gone                 disconnect the client
//	end                  end the session, as an operator does
//	drain on|off         start or stop draining the primary
//	env KEY=VALUE...     change the environment (see fakeEnv.set); the main keys are:
//	    choose             the standby that Choose returns
//	    mark, round, lsn, h2  the WAL position samples
//	    long-wait          the primary's pool has a long queue
//	    isolation          the role's default isolation level
//	    until-write        balance.transactions is until_write
//	    reads-alone        the same, and reads need no transaction on a server
//	    constants          pool.prepare covers simple queries
//	    volatile           the only function that writes from now on
//	    reading            the catalog is being read
//	    now                the time of the TxClock, in milliseconds
//	version V            begin the session with this server_version
//	initial-params       begin the session with TimeZone UTC and DateStyle ISO
//	read-only            begin the session as read-only
//	share [listens] [room=N]
//	                     begin the session in transaction mode, optionally with a shared LISTEN
//	                     connection and a limit of N prepared statements per connection
//	joined [refused]     answer the request for the shared LISTEN connection
//	notify               deliver notifications from that connection: process ID, channel and payload
//	listens-lost         report that the shared LISTEN connection missed notifications
//	session              start another session, which shares prepared statements with the earlier ones
//
// Each command prints the messages produced for each peer, followed by the core's requests. The output must
// be the same whether the core receives the messages one at a time or all at once.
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

// play is one session under test, together with its fake environment.
type play struct {
	core   *Core
	env    *fakeEnv
	unread []byte              // client bytes that the core has not consumed
	rest   [Standby + 1][]byte // server bytes that the core has not consumed
	got    [Standby + 1]strings.Builder
	ids    uint64

	start      Start
	statements *Statements
	returned   *ConnState // state of the connection that was released last

	draining bool
	singly   bool // pass the core one message at a time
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
		{Name: "current_setting"},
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
			// a pipelined batch may be waiting for this ReadyForQuery
			if b = append(b, serverMessage(t, strings.TrimSpace(line))...); line[0] == 'Z' {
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
	case "fail-queued":
		p.core.FailQueued(proxyError("57014", "canceled"))
		p.take(nil)
	case "give-up":
		p.core.StopWaiting()
	case "drain":
		p.draining = d.HasArg("on")
		p.core.SetDraining(p.draining)
	case "initial-params":
		p.start.Params = []pgwire.Parameter{{Name: "TimeZone", Value: "UTC"}, {Name: "DateStyle", Value: "ISO"}}
		p.core.Begin(p.start)
	case "version":
		p.start.Params = []pgwire.Parameter{{Name: "server_version", Value: d.CmdArgs[0].Key}}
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

// client passes the client's bytes to the core until the core stops consuming them.
func (p *play) client() {
	given := min(p.core.input.queuedLen, len(p.unread)) // unread may be shorter if the session has ended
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
			p.core.SetDraining(true) // the proxy also repeats this call
		}
		p.take(p.rest[slot][:given])
		p.rest[slot] = p.rest[slot][n:]
		given -= n
		if attached && !s.attached() {
			p.rest[slot] = nil // the core closed or released the connection
		}
	}
}

// piece returns how many bytes of b to pass to the core in one call. left is the number of bytes that remain
// of a partly consumed message.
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

// take collects the outputs of one call into the core.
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

// released calls Settle and returns the connections that the core released.
func released(core *Core) []Detachment {
	core.Settle()
	return core.Requests().Released
}

// fakeEnv is an Env that scripts control.
type fakeEnv struct {
	fakePreparation
	inFlight   bool // the core has reported writes in flight
	classifier *lb.Classifier
	catalog    *lb.Catalog
	scratch    lb.Scratch
	choose     string
	confirms   bool
	listens    bool
	reading    bool // the catalog is being read
	longWait   bool
	awaited    bool   // other sessions are waiting for connections
	suspects   bool   // no statement is proven to be clean
	proof      uint64 // Sharing.Proof
	schema     uint64 // Sharing.Schema
	traits     lb.Traits
	samples    *cluster.Samples
	mark       uint64
	written    uint64
	elsewhere  uint64 // round of the last write to tables that no statement reads
	altered    uint64 // round of the last schema change
	roles      uint64 // SchemaRound
	bound      *lb.Verdict
	isolation  string // default_transaction_isolation of the role
	clockOff   bool
	noLastVal  bool   // NoteNoLastValue was called
	readings   uint64 // number of catalog reads
	now        time.Duration
	txBegan    time.Duration
	events     []string

	untilWrite    bool
	readsAlone    bool // DefaultsToReadCommitted
	unopened      int  // transactions that ended unopened
	stayed, moved int  // transactions that may write, by how they left the standby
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
	case "until-write":
		e.untilWrite = true
	case "reads-alone":
		e.untilWrite, e.readsAlone = true, true
	case "constants":
		e.constants = true
	case "now":
		e.now = time.Duration(number()) * time.Millisecond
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
	case "prepare": // pool.prepare applies, with this PrepareTerms.Period
		e.proof, e.prepareMode, e.terms = 1, PrepareOn, PrepareTerms{Proof: 1, Period: uint32(number())}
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
	case "written": // sampling round that includes other sessions' last write
		e.written = number()
	case "written-elsewhere": // a write to tables that the script does not read
		e.elsewhere = number()
	case "altered": // a schema change by another session
		e.altered = number()
	case "roles":
		e.roles = number()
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
	return prove(v.UnderIsolation(e.isolation, sql), strings.Join(strings.Fields(string(lb.WithoutComments(sql))), " "))
}

// prove adds proofs to a verdict, based on naming conventions. The table "numbered" has a sequence. The
// functions "unproven" and "asks" may leave session state, "sets_zone" changes TimeZone for its transaction,
// and "newer" caches plans.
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
	w.Clock = has("now()", "now ( )")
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

func (*fakeEnv) Assignments(sql []byte) []lb.Assignment {
	return lb.Assignments(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (*fakeEnv) SettingsRead(sql []byte) ([]lb.SettingRead, bool) {
	return lb.SettingsRead(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (e *fakeEnv) SchemaRound() uint64              { return e.roles }
func (*fakeEnv) EmptyByDefault(string, string) bool { return false }

func (e *fakeEnv) CheckReadOnly(sql []byte) ReadOnlyCheck {
	switch {
	case e.reading:
		return ReadOnlyPending
	case e.Classify(sql).StaysReadOnly(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}):
		return ReadOnlyProven
	}
	return ReadOnlyUnproven
}

func (*fakeEnv) ReadsFollowWrites() bool { return true }

func (*fakeEnv) Yield() bool { return false }

func (e *fakeEnv) Show(name string) string                    { return "SELECT rows of " + name }
func (e *fakeEnv) Choose(string, lb.Target) string            { return e.choose }
func (e *fakeEnv) Samples() *cluster.Samples                  { return e.samples }
func (e *fakeEnv) Mark() uint64                               { return e.mark }
func (e *fakeEnv) RequestSample()                             { e.event("asks for a sample") }
func (e *fakeEnv) MonotonicReads() bool                       { return e.confirms }
func (e *fakeEnv) ReadsOwnWrites() bool                       { return true }
func (e *fakeEnv) ReadsAllWrites() bool                       { return false }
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
func (e *fakeEnv) SetWritesInFlight(t []lb.Tables)            { e.inFlight = len(t) > 0 }
func (e *fakeEnv) LastWrite(t lb.Tables) uint64               { return e.lastWrite(t) }
func (e *fakeEnv) Completed(Slot, []byte)                     {}
func (e *fakeEnv) SuspectPrimary()                            {}
func (e *fakeEnv) Failed(Slot, bool)                          {}
func (e *fakeEnv) Routed(Slot)                                {}
func (e *fakeEnv) Answered(Slot)                              {}

// clientMessage encodes one script line as a client message. The forms are: Q sql | P name sql | B portal
// name | D S|P name | E portal rows | C S|P name | S | H | F | d data | c | f | X. A "-" stands for an empty
// name.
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

// serverMessage encodes one script line as a server message. A line is a message type followed by any
// arguments. An error is written as E code [routine|@position].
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
	case "value": // a DataRow with one column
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
	case "row": // a DataRow with columns separated by |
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
	case "A": // arguments: process ID, channel, payload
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

// decode formats messages in the notation of the scripts.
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
