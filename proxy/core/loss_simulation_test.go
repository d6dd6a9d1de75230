package core

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestSimulatedLosses closes a session's server connections at random moments, including in the middle of
// batches, and compares the client's responses with the committed data. No acknowledged write may be lost, no
// rejected write may be committed, and no write may run twice. The session must end if and only if it loses
// an advisory lock, or a failure keeps it from changing.
func TestSimulatedLosses(t *testing.T) {
	for seed := range uint64(2000) {
		if !t.Run("", func(t *testing.T) { simulateLosses(t, seed) }) {
			return
		}
	}
}

// lossBatch is one client batch: the messages up to Sync, or a simple query.
type lossBatch struct {
	lines, statements []string
}

func simulateLosses(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 1))
	s := &simulation{play: newPlay(t), t: t, r: r, replayed: new(int), data: &modelData{history: []int{0}}}
	s.env.choose = []string{"", "h2"}[r.IntN(2)]
	s.env.untilWrite, s.env.readsAlone = seed%2 == 1, seed%8 > 3
	if seed%3 == 2 {
		s.core.Begin(Start{Statements: NewStatements(), MaxStatements: 4})
	}
	s.attach(Primary, "h1")
	batches := randomBatches(r, s.env.choose != "")
	waits := r.IntN(2) == 0 // whether the client waits for each response before sending more
	given, answered, got := 0, 0, 0
	for idle := 0; idle < 4000 && !s.core.Closed(); idle++ {
		if got < len(s.client) {
			got, answered = len(s.client), len(answersOf(s.client))
		}
		if answered == len(batches) {
			break
		}
		if given < len(batches) && (!waits || answered == given) {
			for _, line := range batches[given].lines {
				s.sent = append(s.sent, clientMessage(t, line)...)
			}
			given++
		}
		if s.step() || s.loseServer() || seed%4 > 1 && s.refuseConn() {
			idle = 0
		}
	}
	v := verifier{setting: "ISO", data: s.data, lost: s.losses > 0}
	answers := answersOf(s.client)
	locks := slices.ContainsFunc(batches, func(b lossBatch) bool { return slices.Contains(b.statements, modelLock) })
	// the session may end even if the lock was not acquired yet
	mayEnd := locks || s.losses > 0 && setsInLastTx(batches, answers)
	if s.core.Closed() != s.lockLost && (s.lockLost || !mayEnd) {
		v.wrong = fmt.Sprintf("a lock is lost: %t, the session has ended: %t", s.lockLost, s.core.Closed())
	}
	for i := 0; i < len(batches) && v.wrong == ""; i++ {
		switch {
		case s.core.Closed() && i >= len(answers):
			v.gone(batches[i], len(answers) > 0 && slices.Contains(answers[len(answers)-1].errors, "08007") || endsUnknown(s.client))
		case i >= len(answers):
			v.wrong = "no answer"
		default:
			v.batch(batches[i], answers[i])
		}
		if v.wrong != "" {
			v.wrong = fmt.Sprintf("batch %d %q: %s", i, batches[i].lines, v.wrong)
		}
	}
	if v.wrong == "" {
		v.end()
	}
	if v.wrong != "" {
		t.Fatalf("seed %d: %s\n\nevents:\n%s\n\nthe client got:\n%s\n\ncommitted: %v", seed, v.wrong,
			strings.Join(s.trace, "\n"), strings.Join(decode(s.client, true), "\n"), s.data.ids)
	}
}

// setsInLastTx reports whether the transaction in which the session has ended has a SET.
func setsInLastTx(batches []lossBatch, answers []lossAnswer) bool {
	from := len(answers)
	for from > 0 && (answers[from-1].status != pgwire.TxIdle || slices.Contains(answers[from-1].errors, "08007")) {
		from--
	}
	return slices.ContainsFunc(batches[from:min(len(answers)+1, len(batches))], func(b lossBatch) bool {
		return strings.Contains(strings.Join(b.statements, " "), "SET")
	})
}

// endsUnknown reports whether 08007 directly precedes the error that has ended the session.
func endsUnknown(toClient []byte) bool {
	lines := decode(toClient, true)
	return len(lines) > 1 && strings.HasPrefix(lines[len(lines)-2], "E 08007")
}

// randomBatches returns batches in which each INSERT has a unique value. If standbys is true, no statement
// follows the end of a transaction within a batch (see randomScript).
func randomBatches(r *rand.Rand, standbys bool) (batches []lossBatch) {
	id, locks := 0, r.IntN(4) == 0
	statement := func() string {
		switch r.IntN(12) {
		case 0, 1, 2, 3:
			id++
			return fmt.Sprintf(modelWrites[r.IntN(len(modelWrites))], id)
		case 4, 5:
			return "SELECT n FROM t"
		case 6:
			return "SELECT d FROM t"
		case 7:
			return "SET DateStyle = '" + []string{"SQL", "German"}[r.IntN(2)] + "'"
		case 8:
			if locks && r.IntN(3) == 0 {
				return modelLock
			}
			return "SELECT bad FROM t"
		case 9:
			return []string{"BEGIN", "BEGIN", "BEGIN READ ONLY"}[r.IntN(3)]
		case 10:
			return "ROLLBACK"
		}
		return "COMMIT"
	}
	for range 2 + r.IntN(12) {
		var b lossBatch
		if r.IntN(2) == 0 {
			b.statements = []string{statement()}
			b.lines = []string{"Q " + b.statements[0]}
		} else {
			for range 1 + r.IntN(2) {
				sql := statement()
				b.statements = append(b.statements, sql)
				b.lines = append(b.lines, "P - "+sql, "B - -", "E -")
				if standbys && (sql == "COMMIT" || sql == "ROLLBACK") {
					break
				}
				if r.IntN(4) == 0 {
					b.lines = append(b.lines, "H")
				}
			}
			b.lines = append(b.lines, "S")
		}
		batches = append(batches, b)
	}
	return append(batches, lossBatch{[]string{"Q ROLLBACK"}, []string{"ROLLBACK"}},
		lossBatch{[]string{"Q SELECT d FROM t"}, []string{"SELECT d FROM t"}})
}

// loseServer randomly closes a server connection, in one of the ways that PostgreSQL does.
func (s *simulation) loseServer() bool {
	slot := Primary + Slot(s.r.IntN(2))
	if s.servers[slot] == nil || s.r.IntN(40) > 0 {
		return false
	}
	s.note("lose %v", slot)
	s.losses++
	s.lockLost = s.lockLost || slot == Primary && s.servers[slot].locked
	s.servers[slot] = nil
	stops := slot == Primary && s.r.IntN(3) == 0
	if stops {
		s.server(Primary, pgwire.AppendError(nil, "FATAL", "57P01", "text", "", ""))
	}
	s.core.ServerLost(slot, LossPlain)
	s.collect()
	if stops {
		s.core.ShutdownChecked(false)
		s.collect()
	}
	return true
}

// refuseConn randomly fails the request for a connection, as the end of hold.timeout does.
func (s *simulation) refuseConn() bool {
	slot := s.core.Requests().Conn.Slot
	if slot == None || s.r.IntN(20) > 0 {
		return false
	}
	s.note("refuse %v", slot)
	s.losses++
	s.core.AttachFailed(slot, proxyError("40001", "no server"))
	s.collect()
	return true
}

// lossAnswer is the response that the client received for one batch.
type lossAnswer struct {
	tags, rows, errors []string
	status             byte
}

func answersOf(b []byte) (answers []lossAnswer) {
	var a lossAnswer
	for len(b) > 0 {
		typ, n, ok, err := pgwire.Header(b)
		if !ok || err != nil || n > len(b) {
			return answers
		}
		body := b[pgwire.HeaderLen:n]
		switch typ {
		case pgwire.CommandComplete:
			a.tags = append(a.tags, string(pgwire.CommandTag(body)))
		case pgwire.DataRow:
			a.rows = append(a.rows, string(body))
		case pgwire.ErrorResponse:
			a.errors = append(a.errors, string(pgwire.ErrorField(body, 'C')))
		case pgwire.ReadyForQuery:
			a.status = body[0]
			answers = append(answers, a)
			a = lossAnswer{}
		}
		b = b[n:]
	}
	return answers
}

// verifier tracks what a client can conclude from the responses it receives.
type verifier struct {
	data  *modelData
	lost  bool // a server connection was lost during the run
	wrong string

	status byte // transaction status after the previous batch; 0 before the first
	block  bool // a transaction block is open
	failed bool // the open transaction block has failed
	scope  []int
	must   []int // rows that must be committed, because the commit was acknowledged
	may    []int
	not    []int

	setting, before string
	unsure          bool // the setting's current value is unknown
	unsureBefore    bool // the setting's value was unknown when the transaction began
	dirty           bool // the open transaction changed the setting
}

// batch processes one batch and its response.
func (v *verifier) batch(b lossBatch, a lossAnswer) {
	if len(a.errors) > 1 {
		v.wrong = "more than one error"
		return
	}
	if !v.block {
		v.begin()
	}
	done, rows := 0, a.rows
	for ; done < len(a.tags) && done < len(b.statements) && v.wrong == ""; done++ {
		sql := b.statements[done]
		row := ""
		if (strings.HasPrefix(sql, "SELECT") || strings.HasSuffix(sql, "RETURNING n")) && len(rows) > 0 {
			row, rows = rows[0], rows[1:]
		}
		v.answered(sql, a.tags[done], row)
	}
	switch {
	case v.wrong != "":
	case len(a.errors) == 0 && done != len(b.statements):
		v.wrong = "an answer is missing"
	case len(a.errors) == 0 && !v.block:
		v.commit()
		v.expect(a.status, "I")
	case len(a.errors) == 0 && v.failed:
		v.expect(a.status, "E")
	case len(a.errors) == 0:
		v.expect(a.status, "T")
	default:
		v.refused(b, done, a.errors[0], a.status)
	}
	v.status = a.status
}

func (v *verifier) expect(status byte, allowed string) {
	if !strings.ContainsRune(allowed, rune(status)) {
		v.wrong = fmt.Sprintf("status %c, not of %s", status, allowed)
	}
}

func (v *verifier) begin() { v.before, v.unsureBefore, v.dirty = v.setting, v.unsure, false }

// answered processes a statement that succeeded.
func (v *verifier) answered(sql, tag, row string) {
	ends := sql == "COMMIT" || sql == "ROLLBACK"
	switch {
	case v.failed && (!ends || tag != "ROLLBACK"):
		v.wrong = sql + " in a failed transaction"
	case ends && tag == "COMMIT":
		v.commit()
		v.block = false
		v.begin()
	case ends && tag == "ROLLBACK":
		v.rollback()
		v.block, v.failed = false, false
		v.begin()
	case strings.HasPrefix(sql, "BEGIN"):
		v.block = true
	case strings.HasPrefix(sql, "SET"):
		v.setting = strings.Trim(strings.TrimPrefix(sql, "SET DateStyle = "), "'")
		v.unsure, v.dirty = false, true
	case sql == "SELECT d FROM t" && !v.unsure && row != "" && row != v.setting:
		v.wrong = fmt.Sprintf("setting %s, not %s", row, v.setting)
	case sql == "SELECT n FROM t" && row != "":
		n := 0
		_, _ = fmt.Sscan(row, &n)
		if n < len(v.must) && !v.block {
			v.wrong = fmt.Sprintf("%d rows, %d were acknowledged", n, len(v.must))
		}
	default:
		if id := modelWritten(sql); id > 0 {
			v.scope = append(v.scope, id)
		}
	}
}

// gone processes a batch that was cut off by the end of the session. Neither the batch nor the open
// transaction may have committed, unless the client was told that the outcome is unknown.
func (v *verifier) gone(b lossBatch, unknown bool) {
	for _, sql := range b.statements {
		if id := modelWritten(sql); id > 0 && unknown {
			v.may = append(v.may, id)
		} else if id > 0 {
			v.not = append(v.not, id)
		}
	}
	v.rollback()
}

// refused processes a batch that failed at the statement with index done.
func (v *verifier) refused(b lossBatch, done int, code string, status byte) {
	for _, sql := range b.statements[min(done, len(b.statements)):] {
		if id := modelWritten(sql); id > 0 {
			v.scope = append(v.scope, id)
		}
	}
	switch code {
	case "40001", "08007":
		if !v.lost {
			v.wrong = code + " although nothing was lost"
		}
		if v.expect(status, "IE"); v.status != pgwire.TxIdle && v.status != 0 && !slices.ContainsFunc(b.statements, func(sql string) bool { return sql == "COMMIT" || sql == "ROLLBACK" }) {
			v.expect(status, "E") // the client's next statement must not run on its own
		}
		if code == "08007" {
			v.may, v.scope = append(v.may, v.scope...), nil
			v.unsure = v.unsure || v.dirty || strings.Contains(strings.Join(b.statements, " "), "SET")
			v.dirty = false
		}
		v.rollback()
		v.block, v.failed = status == pgwire.TxFailed, status == pgwire.TxFailed
	case "25P02":
		if !v.failed {
			v.wrong = "25P02 outside of a failed transaction"
		}
		v.expect(status, "E")
		v.rollback()
	default:
		want := map[bool]string{false: "I", true: "E"}[v.block]
		v.expect(status, want)
		if v.failed {
			v.wrong = code + " in a failed transaction"
		}
		v.rollback()
		v.failed = v.block
	}
}

func (v *verifier) commit() { v.must, v.scope = append(v.must, v.scope...), nil }

func (v *verifier) rollback() {
	v.not, v.scope = append(v.not, v.scope...), nil
	if v.dirty {
		v.setting, v.unsure, v.dirty = v.before, v.unsureBefore, false
	}
}

// end compares the verifier's conclusions with the committed data.
func (v *verifier) end() {
	count := make(map[int]int)
	for _, id := range v.data.ids {
		count[id]++
		if count[id] > 1 {
			v.wrong = fmt.Sprintf("%d was inserted twice", id)
		}
	}
	for _, id := range v.must {
		if count[id] == 0 {
			v.wrong = fmt.Sprintf("%d was acknowledged and is lost", id)
		}
	}
	for _, id := range v.not {
		if count[id] > 0 {
			v.wrong = fmt.Sprintf("%d was refused and is there", id)
		}
	}
}
