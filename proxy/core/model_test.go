package core

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// modelData is the data of a simulated cluster: the history of committed values of a counter that only grows.
// An index into the history represents an LSN.
type modelData struct {
	history []int
	ids     []int   // IDs of the inserted rows, in commit order
	shapes  []shape // table shapes by history position, up to the last change
}

// shape holds the column counts of the tables w0 and w1. Each table is altered by one session.
type shape [2]int

func (d *modelData) last() int { return len(d.history) - 1 }

// shape returns the column counts of the tables at the given history position.
func (d *modelData) shape(at int) (now shape) {
	if n := len(d.shapes); n > 0 {
		now = d.shapes[min(at, n-1)]
	}
	return now
}

// modelServer simulates one server connection as described in the PostgreSQL manual ("Message Flow"). It
// supports only the statements that the simulations use.
type modelServer struct {
	data     *modelData
	replayed *int        // replay position of a standby; nil for the primary
	fault    func() bool // reports whether the standby should fail the current statement
	refuses  func() bool // reports whether to fail a setup query now; may be nil
	ended    bool        // the server closed the connection after a failed setup query
	out      []byte

	status   byte // transaction status for ReadyForQuery
	skipping bool // skipping messages until Sync after an error
	extended bool // an extended-protocol message arrived since the last ReadyForQuery
	copying  bool
	rows     int // rows received by the COPY in progress

	locked     bool // the session holds the advisory lock
	setting    string
	added      int // amount that the open transaction added to the counter
	ids        []int
	altered    shape // columns added by the open transaction
	started    bool
	before     string // value of setting when the transaction started
	readOnly   bool
	savepoints []modelSavepoint

	statements map[string]string
	results    map[string]string // result description of each statement when it was prepared
	portals    map[string]*modelPortal
}

type modelSavepoint struct {
	setting string
	added   int
	altered shape
}

type modelPortal struct {
	sql  string
	row  string // row that a SELECT returns, computed at Bind
	told string // result description of the portal
	done bool
}

func newModelServer(data *modelData, replayed *int) *modelServer {
	return &modelServer{
		data: data, replayed: replayed, fault: func() bool { return false }, status: pgwire.TxIdle, setting: "ISO",
		statements: make(map[string]string), results: make(map[string]string), portals: make(map[string]*modelPortal),
	}
}

// result returns the statement's current result description.
func (s *modelServer) result(sql string) string {
	i := strings.Index(sql, "FROM w")
	if i < 0 {
		return sql
	}
	at := s.data.last()
	if s.replayed != nil {
		at = *s.replayed
	}
	table := sql[i+len("FROM w")] - '0'
	return fmt.Sprintf("%s has %d", sql, s.data.shape(at)[table]+s.altered[table])
}

// changed reports whether a statement's result columns have changed since it was prepared.
func (s *modelServer) changed(name string) bool {
	return s.results[name] != s.result(s.statements[name])
}

func (s *modelServer) send(typ byte, body string) {
	s.out = pgwire.AppendMessage(s.out, typ, []byte(body))
}

// take processes one client message.
func (s *modelServer) take(typ byte, body []byte) {
	if s.copying {
		s.takeCopy(typ)
		return
	}
	if s.skipping && typ != pgwire.Sync || s.ended {
		return
	}
	first, rest, _ := pgwire.CString(body)
	first, closes := bytes.CutPrefix(first, []byte(failClosed))
	s.extended = s.extended || typ != pgwire.Query
	code := ""
	switch typ {
	case pgwire.Query:
		delete(s.statements, "")
		for sql := range strings.SplitSeq(string(first), nextStatement) {
			if code = s.run(&modelPortal{sql: sql, row: s.answer(sql)}, true); code != "" {
				break
			}
		}
		if closes && (code != "" || s.refuses != nil && s.refuses()) {
			s.out = pgwire.AppendError(s.out, "FATAL", "57014", "text", "", "")
			s.ended = true
			return
		}
		if code != "" {
			s.fail(code)
		}
		if !s.copying {
			s.ready()
		}
		return
	case pgwire.Sync:
		s.skipping = false
		s.ready()
	case pgwire.Parse:
		sql, _, _ := pgwire.CString(rest)
		code = s.parse(string(first), string(sql))
	case pgwire.Bind:
		name, _, _ := pgwire.CString(rest)
		code = s.bind(string(first), string(name))
	case pgwire.Describe:
		code = s.describe(first[0], string(first[1:]))
	case pgwire.Execute:
		if p := s.portals[string(first)]; p != nil {
			code = s.run(p, false)
		} else {
			code = "34000"
		}
	case pgwire.Close:
		if first[0] == 'S' {
			delete(s.statements, string(first[1:]))
		} else {
			delete(s.portals, string(first[1:]))
		}
		s.send(pgwire.CloseComplete, "")
	}
	if code != "" {
		s.fail(code)
		s.skipping = true
	}
}

// takeCopy processes one client message during COPY FROM STDIN.
func (s *modelServer) takeCopy(typ byte) {
	switch typ {
	case pgwire.CopyData:
		s.rows++
		return
	case pgwire.Sync, pgwire.Flush:
		return
	case pgwire.CopyDone:
		s.added += s.rows
		s.out = pgwire.AppendCommandComplete(s.out, fmt.Sprintf("COPY %d", s.rows))
	case pgwire.CopyFail:
		s.fail("57014")
		s.skipping = s.extended
	default:
		s.fail("08P01")
		s.skipping = s.extended
	}
	s.copying, s.rows = false, 0
	if !s.extended {
		s.ready()
	}
}

// fail sends an ErrorResponse with the given SQLSTATE and aborts the transaction.
func (s *modelServer) fail(code string) {
	defer s.failed()
	if code == "0A000" {
		s.out = append(s.out, changedResult()...)
		return
	}
	routine := ""
	if code == "25006" && s.readOnly {
		routine = "RPreventCommandIfReadOnly\x00"
	}
	s.send(pgwire.ErrorResponse, "SERROR\x00VERROR\x00C"+code+"\x00Mtext\x00"+routine+"\x00")
}

// failed rolls back an implicit transaction, or marks a transaction block as failed.
func (s *modelServer) failed() {
	if s.status == pgwire.TxIdle {
		s.abort()
	} else {
		s.status = pgwire.TxFailed
	}
}

func (s *modelServer) start() {
	if !s.started {
		s.started, s.before, s.added = true, s.setting, 0
	}
}

func (s *modelServer) abort() {
	if s.started {
		s.setting = s.before
	}
	s.added, s.ids, s.altered = 0, nil, shape{}
	s.end()
}

func (s *modelServer) commit() {
	s.data.ids = append(s.data.ids, s.ids...)
	if s.added > 0 || s.altered != (shape{}) {
		now := s.data.shape(s.data.last())
		for len(s.data.shapes) < len(s.data.history) {
			s.data.shapes = append(s.data.shapes, now)
		}
		s.data.history = append(s.data.history, s.data.history[s.data.last()]+s.added)
		s.data.shapes = append(s.data.shapes, shape{now[0] + s.altered[0], now[1] + s.altered[1]})
	}
	s.altered = shape{}
	s.end()
}

func (s *modelServer) end() {
	s.ids = nil
	s.started, s.added, s.readOnly, s.status, s.savepoints = false, 0, false, pgwire.TxIdle, nil
	clear(s.portals)
}

// ready ends a batch and any implicit transaction.
func (s *modelServer) ready() {
	if s.status == pgwire.TxIdle {
		s.commit()
	}
	s.extended = false
	s.out = pgwire.AppendReadyForQuery(s.out, s.status)
}

// check returns the SQLSTATE of the error raised before a statement runs, or "".
func (s *modelServer) check(sql string) string {
	switch {
	case s.status == pgwire.TxFailed && !strings.HasPrefix(sql, "ROLLBACK") && sql != "COMMIT":
		return "25P02"
	case strings.Contains(sql, "bad"):
		return "42703"
	case strings.Contains(sql, "slow"):
		return "57014"
	case s.replayed != nil && strings.HasPrefix(sql, "SELECT") && s.fault():
		return "58000"
	}
	return ""
}

func (s *modelServer) parse(name, sql string) string {
	if name == "" {
		delete(s.statements, "")
	}
	if code := s.check(sql); code != "" && sql != "" { // an empty query is allowed even in a failed transaction
		return code
	}
	if _, ok := s.statements[name]; ok {
		return "42P05"
	}
	s.statements[name], s.results[name] = sql, s.result(sql)
	s.send(pgwire.ParseComplete, "")
	return ""
}

func (s *modelServer) bind(portal, name string) string {
	sql, ok := s.statements[name]
	if !ok {
		return "26000"
	}
	if code := s.check(sql); code != "" {
		return code
	}
	if portal != "" && s.portals[portal] != nil {
		return "42P03"
	}
	if s.changed(name) {
		return "0A000"
	}
	s.start()
	s.portals[portal] = &modelPortal{sql: sql, row: s.answer(sql), told: s.result(sql)}
	s.send(pgwire.BindComplete, "")
	return ""
}

func (s *modelServer) describe(kind byte, name string) string {
	sql, ok := s.statements[name]
	missing := "26000"
	if kind == 'P' {
		missing = "34000"
		p := s.portals[name]
		if ok = p != nil; ok {
			sql = p.sql
		}
	}
	if !ok {
		return missing
	}
	if code := s.check(sql); code != "" {
		return code
	}
	told := s.result(sql)
	if kind == 'P' {
		told = s.portals[name].told
	} else {
		s.send('t', "\x00\x00")
		if s.changed(name) {
			return "0A000"
		}
	}
	if strings.HasPrefix(sql, "SELECT") {
		s.send(pgwire.RowDescription, told)
	} else {
		s.send(pgwire.NoData, "")
	}
	return ""
}

// answer returns the row that a SELECT produces.
func (s *modelServer) answer(sql string) string {
	switch sql {
	case "SELECT n FROM t":
		if s.replayed != nil {
			return fmt.Sprint(s.data.history[*s.replayed])
		}
		return fmt.Sprint(s.data.history[s.data.last()] + s.added)
	case "SELECT d FROM t":
		return s.setting
	case queryPins:
		held := ""
		if s.locked {
			held = "lock"
		}
		return string(binary.BigEndian.AppendUint32([]byte{0, 1}, uint32(len(held)))) + held
	}
	return s.result(sql)
}

// modelLock acquires a session-level advisory lock.
const modelLock = "SELECT pg_advisory_lock(1)"

// modelWrites lists the statements with which the loss simulation writes a row.
var modelWrites = []string{"INSERT INTO t VALUES (%d)", "INSERT INTO t VALUES (%d) RETURNING n", "SELECT f(%d)"}

// modelWritten returns the ID of the row that a statement writes, or 0 if it writes none.
func modelWritten(sql string) (id int) {
	for _, format := range modelWrites {
		if n, err := fmt.Sscanf(sql, format, &id); n == 1 && (err == nil || strings.HasPrefix(format, "INSERT")) {
			return id
		}
	}
	return 0
}

// run executes a statement.
func (s *modelServer) run(p *modelPortal, describe bool) (code string) {
	if code := s.check(p.sql); code != "" {
		return code
	}
	if p.done && strings.HasPrefix(p.sql, "SELECT") {
		s.out = pgwire.AppendCommandComplete(s.out, "SELECT 0")
		return ""
	}
	if p.done {
		return "55000"
	}
	p.done = true
	implicit := s.started
	s.start()
	tag := p.sql
	word, rest, _ := strings.Cut(p.sql, " ")
	switch word {
	case "SELECT":
		if id := modelWritten(p.sql); id > 0 {
			if s.readOnly || s.replayed != nil {
				return "25006"
			}
			s.added++
			s.ids = append(s.ids, id)
		}
		s.locked = s.locked || p.sql == modelLock
		if describe {
			s.send(pgwire.RowDescription, s.result(p.sql))
		}
		s.send(pgwire.DataRow, p.row)
		tag = "SELECT 1"
	case "INSERT", "COPY":
		if s.readOnly || s.replayed != nil {
			return "25006"
		}
		if word == "COPY" {
			s.copying = true
			s.send(pgwire.CopyInResponse, "")
			return ""
		}
		s.added++
		if id := modelWritten(p.sql); id > 0 {
			s.ids = append(s.ids, id)
		}
		if strings.HasSuffix(rest, "RETURNING n") {
			s.send(pgwire.DataRow, p.row)
		}
		tag = "INSERT 0 1"
	case "ALTER":
		if s.readOnly || s.replayed != nil {
			return "25006"
		}
		s.altered[rest[len("TABLE w")]-'0']++
		tag = "ALTER TABLE"
	case "SET":
		s.setting = strings.Trim(strings.TrimPrefix(p.sql, "SET DateStyle = "), "'")
		tag = "SET"
	case "SHOW":
		s.send(pgwire.DataRow, "read committed")
	case "RESET":
		s.setting = "ISO"
	case "BEGIN":
		s.status = pgwire.TxInTransaction
		s.readOnly = s.readOnly || rest != ""
		tag = "BEGIN"
	case "COMMIT":
		if s.status == pgwire.TxFailed {
			s.abort()
			tag = "ROLLBACK"
		} else {
			s.commit()
		}
	case "SAVEPOINT":
		if s.status == pgwire.TxIdle {
			return "25P01"
		}
		s.savepoints = append(s.savepoints, modelSavepoint{s.setting, s.added, s.altered})
		tag = "SAVEPOINT"
	case "RELEASE":
		if s.status == pgwire.TxIdle {
			return "25P01"
		}
		if len(s.savepoints) == 0 {
			return "3B001"
		}
		s.savepoints, tag = s.savepoints[:len(s.savepoints)-1], "RELEASE"
	case "ROLLBACK":
		tag = "ROLLBACK"
		switch n := len(s.savepoints); {
		case rest == "":
			s.abort()
		case s.status == pgwire.TxIdle:
			return "25P01"
		case n == 0:
			return "3B001"
		default:
			s.setting, s.added, s.altered = s.savepoints[n-1].setting, s.savepoints[n-1].added, s.savepoints[n-1].altered
			s.status = pgwire.TxInTransaction
		}
	case "DEALLOCATE":
		if _, ok := s.statements[rest]; !ok && rest != "ALL" {
			return "26000"
		}
		delete(s.statements, rest)
		tag = "DEALLOCATE"
		if rest == "ALL" {
			s.deallocateAll()
			tag = "DEALLOCATE ALL"
		}
	case "DISCARD":
		if rest == "SEQUENCES" || rest == "PLANS" {
			tag = p.sql
			break
		}
		if implicit || s.status != pgwire.TxIdle {
			return "25001"
		}
		s.deallocateAll()
		s.setting, s.before = "ISO", "ISO"
	case "PREPARE":
		name, _, _ := strings.Cut(rest, " ")
		if _, ok := s.statements[name]; ok {
			return "42P05"
		}
		_, s.statements[name], _ = strings.Cut(p.sql, " AS ")
		s.results[name] = s.result(s.statements[name])
		tag = "PREPARE"
	case "EXECUTE":
		sql, ok := s.statements[rest]
		if !ok {
			return "26000"
		}
		if s.changed(rest) {
			return "0A000"
		}
		return s.run(&modelPortal{sql: sql, row: s.answer(sql)}, describe)
	default:
		return "42601"
	}
	s.out = pgwire.AppendCommandComplete(s.out, tag)
	return ""
}

// deallocateAll removes the named statements.
func (s *modelServer) deallocateAll() {
	maps.DeleteFunc(s.statements, func(name, _ string) bool { return name != "" })
}

// modelStatements lists the statements from which the simulation chooses.
var modelStatements = slices.Concat(
	slices.Repeat([]string{"SELECT n FROM t", "SELECT d FROM t"}, 6),
	slices.Repeat([]string{"SELECT * FROM w0"}, 3),
	slices.Repeat([]string{"INSERT INTO t VALUES (1)", "BEGIN", "BEGIN READ ONLY", "COMMIT", "COMMIT", "ROLLBACK"}, 2),
	[]string{
		"SET DateStyle = 'SQL'", "SET DateStyle = 'German'", "SAVEPOINT a", "ROLLBACK TO a",
		"DEALLOCATE s1", "DEALLOCATE ALL", "SELECT bad FROM t", "ALTER TABLE w0 ADD c int",
	},
)
