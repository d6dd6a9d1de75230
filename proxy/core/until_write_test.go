package core

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

func (e *fakeEnv) BalancesTx(namesLevel bool) bool {
	return e.untilWrite && (namesLevel || e.isolation == "")
}

func (e *fakeEnv) DefaultsToReadCommitted() bool { return e.readsAlone }
func (e *fakeEnv) StartTxClock()                 { e.txBegan = e.now }
func (e *fakeEnv) TxAge() time.Duration          { return e.now - e.txBegan }
func (e *fakeEnv) TxEndedUnopened()              { e.unopened++ }

func (e *fakeEnv) TxLeftStandby(moved bool) {
	if moved {
		e.moved++
	} else {
		e.stayed++
	}
}

// TestUntilWriteSimulation is TestSimulation for scripts that consist of read-write transactions. The standby may
// fail at any time except in the middle of a result, and the client must never notice.
func TestUntilWriteSimulation(t *testing.T) {
	const runs = 2000
	stayed, moved := 0, 0
	for seed := range uint64(runs) {
		r := rand.New(rand.NewPCG(seed, 3))
		s := &simulation{
			play: newPlay(t), t: t, replayed: new(int), losses: -1, r: r, data: &modelData{history: []int{0}},
			faults: seed%2 == 1, alwaysMovable: true,
		}
		s.env.choose, s.env.untilWrite = "h2", true
		if seed%4 > 1 {
			s.core.Begin(Start{Statements: NewStatements(), MaxStatements: 4})
		}
		s.run(seed, transactionScript(r))
		stayed, moved = stayed+s.env.stayed, moved+s.env.moved
	}
	if stayed < runs/10 || moved < runs/10 {
		t.Errorf("%d transactions ended on the standby and %d moved, want at least %d of each", stayed, moved, runs/10)
	}
}

// TestUnopenedSimulation is TestUntilWriteSimulation for transactions whose reads run alone, with and without a standby
// and pool.prepare.
func TestUnopenedSimulation(t *testing.T) {
	const runs = 4000
	unopened, prepared := 0, 0
	for seed := range uint64(runs) {
		r := rand.New(rand.NewPCG(seed, 4))
		s := &simulation{
			play: newPlay(t), t: t, replayed: new(int), losses: -1, r: r, data: &modelData{history: []int{0}},
			faults: seed%2 == 1, alwaysMovable: true, batchwise: r.IntN(2) == 0,
		}
		s.env.choose, s.env.untilWrite, s.env.readsAlone = []string{"h2", ""}[r.IntN(2)], true, true
		if seed%4 > 1 {
			s.core.Begin(Start{Statements: NewStatements(), MaxStatements: 4})
			s.env.prepareMode, s.env.terms, s.env.constants = PrepareOn, PrepareTerms{Proof: 1}, true
		}
		s.run(seed, transactionScript(r))
		unopened, prepared = unopened+s.env.unopened, prepared+s.env.runs[RunPrepared]
	}
	if unopened < runs/4 || prepared < runs/4 {
		t.Errorf("%d transactions ended unopened and %d reads were prepared, want at least %d of each", unopened, prepared, runs/4)
	}
}

// transactionScript returns random read-write transactions in the notation of clientMessage. Their batches have
// the forms that drivers send, and some that no driver sends.
func transactionScript(r *rand.Rand) (lines []string) {
	inside := slices.Concat(slices.Repeat([]string{"SELECT n FROM t", "SELECT d FROM t", "SAVEPOINT a", "ROLLBACK TO a"}, 3), []string{
		"SELECT slow FROM t", "SELECT slow FROM t", "SELECT bad FROM t", "RELEASE a", "RELEASE a", "BEGIN",
		"INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (1)", "SET DateStyle = 'SQL'",
	})
	open := false // the last batch has no Sync yet
	add := func(sql string) {
		switch form := r.IntN(12); {
		case form < 5 && !open:
			lines = append(lines, "Q "+sql)
			return
		case form == 5:
			lines = append(lines, "C S s1", "P s1 "+sql, "S", "B - s1", "E -")
		case form == 6:
			lines = append(lines, "P - "+sql, "D S -", "H", "B - -", "E -")
		case form == 7 && strings.HasPrefix(sql, "SELECT"):
			lines = append(lines, "P - "+sql, "C P p", "B p -", "S", "Q INSERT INTO t VALUES (1)", "E p")
		case form == 8 && strings.HasPrefix(sql, "SELECT"):
			lines = append(lines, "C P -", "P - "+sql, "B - -", "S", "C S s1", "P s1 INSERT INTO t VALUES (1)", "S", "E -")
		default:
			lines = append(lines, "P - "+sql, "B - -", "D P -", "E -")
		}
		if open = r.IntN(5) == 0; !open {
			lines = append(lines, "S")
		}
	}
	for range 1 + r.IntN(4) {
		add("BEGIN")
		for range r.IntN(7) {
			add(inside[r.IntN(len(inside))])
		}
		add([]string{"COMMIT", "COMMIT", "ROLLBACK"}[r.IntN(3)])
	}
	return append(lines, "S", "Q ROLLBACK", "Q SELECT n FROM t", "Q SELECT d FROM t")
}

func TestPlainBegin(t *testing.T) {
	env := newPlay(t).env
	for sql, want := range map[string]string{
		"BEGIN": "BEGIN", "begin;": "BEGIN", " Begin /* a */ Work ; ": "BEGIN", "BEGIN TRANSACTION -- a": "BEGIN",
		"START TRANSACTION": "START TRANSACTION", "BEGIN ISOLATION LEVEL READ COMMITTED": "BEGIN",

		"START": "", "START WORK": "", "BEGIN,": "", `"begin"`: "", "BEGIN; BEGIN": "", "BEGIN READ WRITE": "", "BEGIN READ ONLY": "",
		"BEGIN ISOLATION LEVEL REPEATABLE READ": "", "BEGIN DEFERRABLE": "", "BEGIN /* open": "", "/* pgproxy: primary */ BEGIN": "",
	} {
		if got, _ := plainBegin(env.Classify([]byte(sql))); got != want {
			t.Errorf("%q has the tag %q, want %q", sql, got, want)
		}
	}
}
