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
