//go:build !race

package session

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
