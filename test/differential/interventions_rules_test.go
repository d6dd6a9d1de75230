package differential

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// A pipelinedSession sends a script without regard to errors, as if all of it had been on its way from the start.
type pipelinedSession struct {
	t      *testing.T
	conn   *pgconn.PgConn
	script *pipelinedScript

	sent      int // number of messages
	answered  int // number of batches
	responses []batchResponse
	codes     []string // SQLSTATEs of all errors and warnings
	ended     bool
	history   strings.Builder
}

type batchResponse struct {
	code, tag string // first error and last command tag
	rows      []string
}

func newPipelinedSession(t *testing.T, conn *pgconn.PgConn, script *pipelinedScript) *pipelinedSession {
	must(t, conn.Conn().SetDeadline(time.Now().Add(2*time.Minute)))
	return &pipelinedSession{t: t, conn: conn, script: script, responses: make([]batchResponse, len(script.batches))}
}

// send sends the script up to its nth message.
func (s *pipelinedSession) send(n int) {
	for ; s.sent < n; s.sent++ {
		s.conn.Frontend().Send(s.script.messages[s.sent])
		fmt.Fprintf(&s.history, "> %T %[1]v\n", s.script.messages[s.sent])
	}
	_ = s.conn.Frontend().Flush() // receive notices the end of the session, after its last responses.
}

// awaitsResponse reports whether a batch has been sent completely and has not been answered.
func (s *pipelinedSession) awaitsResponse() bool {
	return !s.ended && s.answered < s.script.complete(s.sent)
}

func (s *pipelinedSession) receiveAll() {
	for s.awaitsResponse() {
		s.receive()
	}
}

// finish runs the rest of the script, and closes the session.
func (s *pipelinedSession) finish() {
	s.send(len(s.script.messages))
	s.receiveAll()
	s.conn.Close(s.t.Context())
}

// receiveUntilFailure is like receiveAll, but stops at the session's first error or warning.
func (s *pipelinedSession) receiveUntilFailure() {
	for s.awaitsResponse() && len(s.codes) == 0 {
		s.receive()
	}
}

func (s *pipelinedSession) receive() {
	m, err := s.conn.Frontend().Receive()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.t.Fatalf("no response to batch %d\n%s", s.answered, &s.history)
	}
	s.ended = err != nil
	r := &s.responses[s.answered]
	switch m := m.(type) {
	case *pgproto3.DataRow:
		r.rows = append(r.rows, string(m.Values[0]))
	case *pgproto3.CommandComplete:
		r.tag = string(m.CommandTag)
	case *pgproto3.NoticeResponse:
		s.codes = append(s.codes, m.Code)
		fmt.Fprintln(&s.history, "<", m.Severity, m.Code, m.Message)
	case *pgproto3.ErrorResponse:
		r.code, s.codes = cmp.Or(r.code, m.Code), append(s.codes, m.Code)
		fmt.Fprintln(&s.history, "<", m.Severity, m.Code, m.Message)
	case *pgproto3.ReadyForQuery:
		fmt.Fprintf(&s.history, "< %c %s, for %s\n", m.TxStatus, r.tag, s.script.batches[s.answered].sql)
		s.answered++
	}
}

// An entry is a row of the ledger.
type entry struct {
	ID             int
	Author, Schema string
	Tx             int64
}

// acknowledged reports whether the client was told that batch i has committed, and ruledOut whether it was told that
// the batch has not.
func (s *pipelinedSession) acknowledged(i int) bool {
	return i < s.answered && s.responses[i].code == "" && s.responses[i].tag != "ROLLBACK"
}

func (s *pipelinedSession) ruledOut(i int) bool {
	if i < s.answered {
		return !s.acknowledged(i) && s.responses[i].code != "08007"
	}
	final := s.responses[s.answered].code
	return final != "" && final != "08007" && (s.answered == 0 || s.responses[s.answered-1].code != "08007")
}

// violations compares the rows that the session has left with those of the same script on a direct connection, and
// with the session's responses.
func (s *pipelinedSession) violations(got, direct []entry) (all []string) {
	wrong := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	written := make(map[int]entry)
	for _, e := range got {
		switch i := slices.IndexFunc(direct, func(d entry) bool { return d.ID == e.ID }); {
		case i < 0:
			wrong("row %d exists, want none after its ROLLBACK", e.ID)
		case e.Author != direct[i].Author || e.Schema != direct[i].Schema:
			wrong("%s wrote row %d in %s, want %s in %s", e.Author, e.ID, e.Schema, direct[i].Author, direct[i].Schema)
		case written[e.ID] != entry{}:
			wrong("row %d exists twice, want once", e.ID)
		}
		written[e.ID] = e
	}
	var committed []int
	for i, b := range s.script.batches {
		reads := s.acknowledged(i) && strings.Contains(b.sql, readLedger)
		for _, id := range committed {
			if reads && !slices.Contains(s.responses[i].rows, strconv.Itoa(id)) {
				wrong("batch %d reads %v, want row %d among them", i, s.responses[i].rows, id)
			}
		}
		for _, id := range b.commits {
			switch e, exists := written[id]; {
			case !exists && s.acknowledged(i):
				wrong("row %d is missing, although it was acknowledged", id)
			case exists && s.ruledOut(i):
				wrong("row %d exists, although the response rules that out", id)
			case e.Tx != written[b.commits[0]].Tx:
				wrong("row %d has transaction %d, want %d like row %d", id, e.Tx, written[b.commits[0]].Tx, b.commits[0])
			}
		}
		if s.acknowledged(i) {
			committed = append(committed, b.commits...)
		}
	}
	return all
}
