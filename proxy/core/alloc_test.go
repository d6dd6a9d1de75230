//go:build !race

package core

import "testing"

// TestTransactionsAllocateNothing checks that transactions do not allocate in the steady state. It cannot run
// under the race detector, which makes sync.Pool drop items at random.
func TestTransactionsAllocateNothing(t *testing.T) {
	for _, mode := range benchModes {
		for name, transaction := range benchTransactions(t) {
			s := mode.session(t)
			if allocs := testing.AllocsPerRun(100, func() { s.all(t, transaction) }); allocs > 0 {
				t.Errorf("%s in %s: %v allocations", name, mode.name, allocs)
			}
		}
	}
}

// TestUnopenedTransactionsAllocateNothing is TestTransactionsAllocateNothing for a transaction with one prepared simple
// query. It also checks that only the query reaches a server.
func TestUnopenedTransactionsAllocateNothing(t *testing.T) {
	env := newBenchEnv(t)
	env.untilWrite, env.readsAlone, env.constants = true, true, true
	env.choose, env.proof, env.prepareMode, env.terms = "", 1, PrepareOn, PrepareTerms{Proof: 1}
	s := startBenchSession(t, New(env), NewStatements())
	answered := func(query []byte) {
		if n := s.core.Client(query); n != len(query) || s.core.Requests().Conn.Slot != None {
			t.Fatalf("the core has not answered %q", query)
		}
		s.core.Settle()
		s.pieces = s.core.ToClient().Take(s.pieces[:0], query)
	}
	begin, end := clientMessage(t, "Q BEGIN"), clientMessage(t, "Q END")
	read := roundTripOf(t, []string{"Q SELECT a FROM t WHERE a = 1"}, append([]string{"1", "2"}, selectRow...))
	s.run(t, read)
	read.server = read.server[len(parseComplete):]
	allocs := testing.AllocsPerRun(100, func() {
		answered(begin)
		s.run(t, read)
		answered(end)
	})
	if allocs > 0 || env.runs[RunPrepared] < 100 || env.unopened < 100 {
		t.Errorf("%v allocations, %d prepared reads and %d unopened transactions, want 0, 100 and 100", allocs, env.runs[RunPrepared], env.unopened)
	}
}

// TestKeyedReadsAllocateNothing is TestTransactionsAllocateNothing for reads by key, with their guards.
func TestKeyedReadsAllocateNothing(t *testing.T) {
	const sql = "SELECT a FROM k WHERE id = "
	for _, client := range [][]string{{"Q " + sql + "1"}, {"P - " + sql + "$1", "B - -", "D P -", "E -", "S"}} {
		env := newBenchEnv(t)
		env.choose, env.terms, env.verdicts[sql[0]] = "", PrepareTerms{ByKey: true}, env.fakeEnv.Classify([]byte(sql+"1"))
		s := startBenchSession(t, New(env), NewStatements())
		const guard = "columns 1:16385 0:16385 1:23"
		s.run(t, roundTripOf(t, client, append([]string{"1", "t", "columns 1:23", "1", "t", guard, "2"}, selectRow...)))
		later := roundTripOf(t, client, append([]string{"2", "t", guard, "1"}, selectRow...))
		if allocs := testing.AllocsPerRun(100, func() { s.run(t, later) }); allocs > 0 || env.runs[RunPrepared] < 100 || len(env.unfit) > 0 {
			t.Errorf("%s: %v allocations, runs %v", client[0], allocs, env.runs)
		}
	}
}

// TestPlainReadsAllocateNothing is TestTransactionsAllocateNothing for reads that are prepared or sampled.
func TestPlainReadsAllocateNothing(t *testing.T) {
	unnamed := benchTransactions(t)["extended"][0]
	prepared := roundTrip{client: unnamed.client, server: unnamed.server[len(parseComplete):]}
	for mode, later := range map[PrepareMode]roundTrip{PrepareSample: unnamed, PrepareOn: prepared} {
		env := newBenchEnv(t)
		env.choose, env.proof, env.prepareMode, env.terms = "", 1, mode, PrepareTerms{Proof: 1}
		s := startBenchSession(t, New(env), NewStatements())
		s.run(t, unnamed) // the server answers the core's Parse as it would answer the client's
		if allocs := testing.AllocsPerRun(100, func() { s.run(t, later) }); allocs > 0 || env.runs[RunPrepared]+env.runs[RunSampled] < 100 {
			t.Errorf("mode %d: %v allocations, runs %v", mode, allocs, env.runs)
		}
	}
}
