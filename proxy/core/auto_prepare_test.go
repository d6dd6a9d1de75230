package core

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// fakePreparation is the Preparation of fakeEnv. In PrepareOn it prepares every plain read at once.
type fakePreparation struct {
	prepareMode PrepareMode
	terms       PrepareTerms
	runs        [RunSampled + 1]int
	constants   bool // simple queries are prepared too
	unfit       []uint32
	timing      bool // BeginRead has been called since the last EndRead
}

func (p *fakePreparation) PrepareTerms() (PrepareMode, PrepareTerms) { return p.prepareMode, p.terms }

func (p *fakePreparation) ShouldPrepare(hash uint32, _ []byte) bool {
	return !slices.Contains(p.unfit, hash)
}
func (p *fakePreparation) ReplacesConstants() bool         { return p.constants }
func (*fakePreparation) NoteParameters(int)                {}
func (p *fakePreparation) NoteUnfit(hash uint32, _ uint64) { p.unfit = append(p.unfit, hash) }

func (*fakePreparation) FindParameters(sql []byte, _ bool, found *lb.Constants) bool {
	return found.Find(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (*fakePreparation) Guards(sql []byte, byKey bool) (lb.Guards, bool) {
	settings := lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}
	if byKey {
		return lb.KeyGuards(sql, settings)
	}
	return lbtest.Catalog(lbtest.Schema{}).TableGuards(sql, settings)
}

func (p *fakePreparation) BeginKeyedRead(*[5]time.Duration, *int) { p.timing = true }

func (p *fakePreparation) NoteRead(_ uint32, run ReadRun) { p.runs[run]++ }

func (p *fakePreparation) BeginRead(uint32, *[5]time.Duration) bool {
	p.timing = true
	return true
}

func (p *fakePreparation) EndRead(bool) {
	if !p.timing {
		panic("BUG: EndRead was called without BeginRead")
	}
	p.timing = false
}

// TestPreparedReadSimulation is TestPooledSimulation for clients that mostly send plain reads and mostly wait for
// each response. The schema changes while Proof stays the same, as it does until the change is reported, so the
// prepared statements fail and the reads must run again.
func TestPreparedReadSimulation(t *testing.T) {
	var runs [RunSampled + 1]int
	for seed := range uint64(400) {
		if !t.Run("", func(t *testing.T) {
			for _, s := range simulatePooled(t, seed, withPlainReads) {
				for run, n := range s.env.runs {
					runs[run] += n
				}
			}
		}) {
			return
		}
	}
	if runs[RunPrepared] < 3000 || runs[RunAgain] < 300 {
		t.Errorf("%d reads were prepared and %d ran again; the simulation covers too little", runs[RunPrepared], runs[RunAgain])
	}
}

// TestPreparedReadSimulationInSessionMode is TestPreparedReadSimulation for TestSimulation.
func TestPreparedReadSimulationInSessionMode(t *testing.T) {
	prepared, again := 0, 0
	for seed := range uint64(400) {
		if !t.Run("", func(t *testing.T) {
			s := simulate(t, seed, withPlainReads)
			prepared, again = prepared+s.env.runs[RunPrepared], again+s.env.runs[RunAgain]
		}) {
			return
		}
	}
	if prepared < 1000 || again < 150 {
		t.Errorf("%d reads were prepared and %d ran again; the simulation covers too little", prepared, again)
	}
}

// TestLateErrorIsHidden checks that a row is withdrawn if an error follows it in the same input.
func TestLateErrorIsHidden(t *testing.T) {
	p := newPlay(t)
	p.env.prepareMode, p.env.terms, p.env.constants = PrepareOn, PrepareTerms{Proof: 1}, true
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
	query := clientMessage(t, "Q SELECT a FROM t")
	p.core.Client(query)
	p.core.ToServer(Primary).Take(nil, query)
	var in []byte
	for _, m := range []string{"1", "t", "T a", "2", "T a", "row 1", "E P0001", "Z I"} {
		in = append(in, serverMessage(t, m)...)
	}
	p.core.Server(Primary, in)
	client, server := bytes.Join(p.core.ToClient().Take(nil, in), nil), bytes.Join(p.core.ToServer(Primary).Take(nil, in), nil)
	if got := decode(client, true); !slices.Equal(got, []string{"T"}) || !bytes.Equal(server, query) {
		t.Errorf("the client receives %q and the server %q, want only the description, and the client's query", got, decode(server, false))
	}
}

// withPlainReads switches preparation on in s, and inserts plain reads between the batches of its script. reads
// lists the statements that the session may use.
func withPlainReads(s *simulation, script, reads []string) (lines []string) {
	s.env.proof, s.env.prepareMode, s.env.terms = 1, PrepareOn, PrepareTerms{Proof: 1}
	s.env.suspects, s.batchwise, s.env.constants = false, true, s.r.IntN(2) == 0
	for _, line := range script {
		// A Query drops the unnamed statement, so the rest of the script does not depend on it.
		for line[0] == 'Q' && s.r.IntN(3) > 0 {
			lines = append(lines, randomPlainRead(s.r, reads)...)
		}
		lines = append(lines, line)
	}
	return lines
}

// randomPlainRead returns the messages with which one of the common drivers runs one of the statements.
func randomPlainRead(r *rand.Rand, reads []string) []string {
	parse := "P - " + reads[r.IntN(len(reads))]
	return [][]string{
		{parse, "B - -", "D P -", "E -", "S"},
		{parse, "B - -", "E -", "S", "B - -", "E -", "S"},
		{parse, "D S -", "S", "B - -", "E -", "S"},
	}[r.IntN(3)]
}

// sendable returns how many of the client's next bytes it may send now. A batchwise client usually waits until
// the session is at rest, and then sends one batch.
func (s *simulation) sendable() int {
	p := s.core.exchange.conn(Primary)
	midway := p.input == inputCopy || p.unsynced || (s.core.input.batch.open || len(s.unread) > 0) && !s.core.Paused()
	if !s.batchwise || midway || s.r.IntN(200) == 0 {
		return min(len(s.sent), 1+s.r.IntN(120))
	}
	if len(s.arrived) > 0 || !s.core.allAnswered() {
		return 0
	}
	size := 0
	for size < len(s.sent) {
		typ, n, ok, err := pgwire.Header(s.sent[size:])
		if !ok || err != nil {
			break
		}
		if size += n; slices.Contains([]byte{pgwire.Sync, pgwire.Query}, typ) {
			break
		}
	}
	return min(max(size, 1), len(s.sent))
}
