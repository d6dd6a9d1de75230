package core

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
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
//	    login=(N,V)        the connection's login has reported value V for parameter N
//	    changed=(N,V)      the connection has reported that value to an earlier session
//	    restores=(N,V)     the session's login had value V for setting N
//	refuse SLOT          fail the connection request
//	lost SLOT            close the server connection
//	linger               call StopLingering
//	fail-queued          cancel a batch that waits for the end of a drain
//	housekeeping         call AnswerHousekeeping
//	overdue              call NoteOverdue
//	reroute              call RerouteToStandby
//	give-up              call StopWaiting
//	shown [lacks|never]  answer the visibility check: success, one failure, or failure until the limit
//	shutdown-checked [administrator]
//	                     report why the primary sent 57P01
//	gone                 disconnect the client
//	end                  end the session, as an operator does
//	drain on|off         start or stop draining the primary
//	suspend              let the lease expire, until drain off
//	env KEY=VALUE...     change the environment (see fakeEnv.set); the main keys are:
//	    choose             the standby that Choose returns
//	    mark, round, lsn, h2  the WAL position samples
//	    long-wait          the primary's pool has a long queue
//	    isolation          the role's default isolation level
//	    until-write        balance.transactions is until_write
//	    reads-alone        the same, and reads need no transaction on a server
//	    constants          pool.prepare covers simple queries
//	    by-key             pool.prepare_by_key is on
//	    synchronous        commits wait for a standby
//	    eventual           balance.consistency is eventual
//	    zone-differs       a time zone that has other rules on h2
//	    leaves-server      a read-only session's server has other host data (on or off)
//	    volatile           the only function that writes from now on
//	    reading            the catalog is being read
//	    absent             there is no primary (on or off)
//	    vacating           a statement such as DROP DATABASE must wait (on or off)
//	    counts             print the reads that are counted
//	    now                the time for TxAge, in milliseconds
//	version V            begin the session with this server_version
//	initial-params       begin the session with TimeZone UTC, DateStyle ISO, and further values as NAME=VALUE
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
	errorsSeen int // ErrorResponse messages that the client has got

	core   *Core
	env    *fakeEnv
	unread []byte              // client bytes that the core has not consumed
	rest   [Standby + 1][]byte // server bytes that the core has not consumed
	got    [Standby + 1]strings.Builder
	ids    uint64

	start      Start
	statements *Statements
	returned   *ConnState // state of the connection that was released last

	draining  bool
	arbitrary bool // the servers send what PostgreSQL never would
	singly    bool // pass the core one message at a time
}

func newPlay(t testing.TB) *play {
	t.Helper()
	classifier, err := lb.NewClassifier(lb.Default())
	if err != nil {
		t.Fatal(err)
	}
	env := &fakeEnv{classifier: classifier, proof: 1, samples: &cluster.Samples{Primary: "h1", Timeline: 1}}
	env.catalog = lbtest.Catalog(lbtest.Schema{Tables: []string{"t", "u2", "unlogged"}, Keyed: []string{"k"}, Functions: []lbtest.Function{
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
	p := &play{core: New(env), env: env, start: Start{MaxStatements: 100}}
	p.core.statements.setStore(nil, p.start.MaxStatements)
	return p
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
		backend := cmp.Or(want.Standby, p.core.SnapshotServer())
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
			case "login":
				a.Params = append(a.Params, pgwire.Parameter{Name: arg.Vals[0], Value: arg.Vals[1]})
			case "changed":
				a.ChangedParams = append(a.ChangedParams, pgwire.Parameter{Name: arg.Vals[0], Value: arg.Vals[1]})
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
		loss := map[string]Loss{"crash": LossCrash, "expected": LossExpected, "own": LossOwn}[d.CmdArgs[len(d.CmdArgs)-1].Key]
		p.core.ServerLost(slot[d.CmdArgs[0].Key], loss)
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
	case "housekeeping":
		p.core.AnswerHousekeeping()
		p.take(nil)
	case "overdue":
		p.core.NoteOverdue()
	case "reroute":
		p.core.RerouteToStandby()
	case "give-up":
		p.core.StopWaiting()
	case "drain":
		p.draining = d.HasArg("on")
		p.core.SetDraining(p.draining)
	case "suspend":
		p.core.Suspend()
	case "initial-params":
		p.start.Params = []pgwire.Parameter{{Name: "TimeZone", Value: "UTC"}, {Name: "DateStyle", Value: "ISO"}}
		for _, arg := range d.CmdArgs {
			p.start.Params = append(p.start.Params, pgwire.Parameter{Name: arg.Key, Value: arg.Vals[0]})
		}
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
	report := p.report()
	p.errorsSeen += strings.Count(report, "client< E ") + strings.Count(report, " bytes of E\n")
	if p.errorsSeen != p.env.sentErrors && p.core.ToClient().Empty() { // the report lacks what Settle has written
		t.Errorf("%s: the client has got %d errors, but SentError was called %d times", d.Pos, p.errorsSeen, p.env.sentErrors)
		p.errorsSeen = p.env.sentErrors
	}
	return report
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
	if !p.arbitrary {
		p.core.exchange.checkTx()
	}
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
