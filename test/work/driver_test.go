package work

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// A driver runs a session core between a client that sends all its input at once and servers that respond as
// late as possible.
type driver struct {
	core    *core.Core
	servers [core.Standby + 1]server
	ids     uint64
}

func newDriver(t *testing.T, start core.Start, standby string) *driver {
	classifier, err := lb.NewClassifier(lb.Default())
	if err != nil {
		t.Fatal(err)
	}
	d := &driver{core: core.New(&env{classifier: classifier, standby: standby})}
	d.core.Begin(start)
	return d
}

// run feeds input to the session. It returns false if the session hangs before it has consumed all of it.
func (d *driver) run(input []byte) bool {
	for !d.core.Closed() {
		given := input[:min(len(input), netpoll.BufferLen)]
		n := d.core.Client(given)
		if input = input[n:]; !d.settle(given) && n == 0 && !d.answer() {
			return len(input) == 0
		}
	}
	return true
}

// settle forwards the core's output and fulfills its requests. It reports whether there were any requests.
func (d *driver) settle(input []byte) (met bool) {
	d.core.Settle()
	d.core.ToClient().Take(nil, input)
	for slot := core.Primary; slot <= core.Standby; slot++ {
		for _, piece := range d.core.ToServer(slot).Take(nil, input) {
			d.servers[slot].input = append(d.servers[slot].input, piece...)
		}
	}
	r := d.core.Requests()
	for _, released := range r.Released {
		d.servers[released.Slot].state = released.State
	}
	switch {
	case r.Conn.Slot != core.None:
		d.ids++
		name := [...]string{core.Primary: "h1", core.Standby: "h2"}[r.Conn.Slot]
		d.core.Attach(r.Conn.Slot, core.Attachment{Backend: name, ID: d.ids, Server: 1, Writable: name == "h1", State: d.servers[r.Conn.Slot].state})
	case r.Listen != nil && r.Listen.Waits:
		d.core.ChannelsJoined(true)
	case r.Sample:
		d.core.StopWaiting()
	case r.Linger:
		d.core.StopLingering()
	default:
		return false
	}
	d.settle(nil)
	return true
}

// answer makes the servers respond to all pending messages. It reports whether there were any responses.
func (d *driver) answer() (answered bool) {
	for slot := core.Primary; slot <= core.Standby; slot++ {
		if b := d.servers[slot].answer(); len(b) > 0 {
			d.core.Server(slot, b)
			d.settle(b)
			answered = true
		}
	}
	return answered
}

// A server is a fake PostgreSQL server. Every statement succeeds without rows, except for "SELECT fail".
type server struct {
	input    []byte
	state    *core.ConnState
	inTx     bool
	skips    bool              // true from an error until the next Sync
	prepared map[string]string // query strings by statement name, or by "/" and portal name
}

func (s *server) answer() (out []byte) {
	if s.prepared == nil {
		s.prepared = make(map[string]string)
	}
	for {
		typ, n, ok, err := pgwire.Header(s.input)
		if !ok || err != nil || n > len(s.input) {
			return out
		}
		fields := bytes.SplitN(s.input[pgwire.HeaderLen:n], []byte{0}, 3)
		s.input = s.input[n:]
		if !s.skips || typ == pgwire.Sync {
			out = s.answerMessage(out, typ, fields)
		}
	}
}

func (s *server) answerMessage(out []byte, typ byte, fields [][]byte) []byte {
	first := string(fields[0])
	switch typ {
	case pgwire.Query:
		for sql := range strings.SplitSeq(first, ";") {
			if out = s.execute(out, sql); s.skips || strings.HasPrefix(first, "DO") {
				break
			}
		}
		fallthrough
	case pgwire.Sync:
		s.skips = false
		return pgwire.AppendReadyForQuery(out, map[bool]byte{false: pgwire.TxIdle, true: pgwire.TxInTransaction}[s.inTx])
	case pgwire.Parse:
		if s.prepared[first] = string(fields[1]); bytes.Contains(fields[1], []byte("refused")) {
			return s.execute(out, "SELECT fail")
		}
		return pgwire.AppendEmpty(out, pgwire.ParseComplete)
	case pgwire.Bind:
		s.prepared["/"+first] = s.prepared[string(fields[1])]
		return pgwire.AppendEmpty(out, pgwire.BindComplete)
	case pgwire.Describe:
		return pgwire.AppendEmpty(pgwire.AppendMessage(out, pgwire.ParameterDescription, []byte{0, 0}), pgwire.NoData)
	case pgwire.Execute:
		return s.execute(out, s.prepared["/"+first])
	case pgwire.Close:
		return pgwire.AppendEmpty(out, pgwire.CloseComplete)
	}
	return out
}

func (s *server) execute(out []byte, sql string) []byte {
	sql = strings.TrimSpace(sql)
	if s.skips = sql == "SELECT fail"; s.skips {
		return pgwire.AppendError(out, pgwire.SeverityError, "22012", "division by zero", "", "")
	}
	tag, _, _ := strings.Cut(sql, " ")
	s.inTx = tag == "BEGIN" || s.inTx && tag != "COMMIT" && tag != "ROLLBACK"
	return pgwire.AppendCommandComplete(out, tag)
}

// env is a core.Env with a catalog that never changes and a standby that never lags.
type env struct {
	core.Env   // nil; supplies the methods that these tests never call
	classifier *lb.Classifier
	scratch    lb.Scratch
	standby    string
}

var samples = &cluster.Samples{Primary: "h1", Timeline: 1, Round: 1 << 62, Replayed: []cluster.Replayed{{Backend: "h2", Timeline: 1, LSN: 1, Round: 1 << 62}}}

func (e *env) Classify(sql []byte) *lb.Verdict {
	return e.classifier.Classify(catalog, lexSettings, sql, &e.scratch)
}

func (e *env) CheckReadOnly(sql []byte) core.ReadOnlyCheck {
	if e.Classify(sql).StaysReadOnly(sql, lexSettings) {
		return core.ReadOnlyProven
	}
	return core.ReadOnlyUnproven
}

func (*env) SetConfig(sql []byte) ([]lb.ConfigChange, bool) { return lb.SetConfig(sql, lexSettings) }
func (e *env) Choose(string, lb.Target) string              { return e.standby }
func (*env) Sharing() core.Sharing                          { return core.Sharing{Proof: 1, Schema: 1} }
func (*env) Samples() *cluster.Samples                      { return samples }
func (*env) Yield() bool                                    { return false }
func (*env) LongPoolWait(string) bool                       { return false }
func (*env) Mark() uint64                                   { return 0 }
func (*env) RequestSample(string, uint64)                   {}
func (*env) ReadsAllWrites() bool                           { return false }
func (*env) ReadsOwnWrites() bool                           { return false }
func (*env) HasWaiters(core.Slot) bool                      { return false }
func (*env) MonotonicReads() bool                           { return false }
func (*env) PrimaryHidesWarnings() bool                     { return false }
func (*env) Synchronous() bool                              { return false }
func (*env) DenyOnStandby([]byte)                           {}
func (*env) NotePrimaryOnly(*lb.Verdict)                    {}
func (*env) IsPrimaryOnly(*lb.Verdict) bool                 { return false }
func (*env) HasNoLastValue(*lb.Verdict) bool                { return true }
func (*env) CatalogReads() uint64                           { return 0 }
func (*env) CatalogChanged([]byte)                          {}
func (*env) NoteWrites([]lb.Tables)                         {}
func (*env) ClockOff(string) bool                           { return false }
func (*env) SetWritesInFlight([]lb.Tables)                  {}
func (*env) LastWrite(lb.Tables) uint64                     { return 0 }
func (*env) Completed(core.Slot, []byte)                    {}
func (*env) SentError()                                     {}
func (*env) Failed(core.Slot, bool)                         {}
func (*env) Routed(core.Slot)                               {}
func (*env) Answered(core.Slot)                             {}
func (*env) PrimaryAbsent() bool                            { return false }
func (*env) BalancesSnapshots() bool                        { return true }
func (*env) BalancesTx(bool) bool                           { return false }
func (*env) DefaultsToReadCommitted() bool                  { return false }
func (*env) StartTxClock()                                  {}
func (*env) TxAge() time.Duration                           { return 0 }
func (*env) SchemaRound() uint64                            { return 0 }
func (*env) EmptyByDefault(string, string) bool             { return false }
func (*env) ReadsFollowWrites() bool                        { return false }
func (*env) ReplacesConstants() bool                        { return false }
func (*env) Vacate([]byte, [][]byte)                        {}
func (*env) Vacating() bool                                 { return false }
func (*env) WhyPrimary() routing.Reason                     { return routing.NoStandby }

func (*env) CountRead(_, _ *lb.Verdict, _, _ routing.Reason) {}

func (*env) Assignments(sql []byte) []lb.Assignment { return lb.Assignments(sql, lexSettings) }

func (*env) SettingsRead(sql []byte) ([]lb.SettingRead, bool) {
	return lb.SettingsRead(sql, lexSettings)
}

func (*env) PrepareTerms() (core.PrepareMode, core.PrepareTerms) {
	return core.PrepareOff, core.PrepareTerms{}
}
