package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// successors returns those of the candidates that should take over a virtual IP from its holder. If the holder
// is stopping, they are the members with the newest release, and among those the ones that started last. In a
// rolling upgrade or restart, these members have had their turn, so the clients need not reconnect again.
// Otherwise it returns all candidates.
func (p *pass) successors(address string, candidates []string) []string {
	a := p.state.Address(address)
	if a == nil || !p.in.Reports[a.Holder].Leaving || len(candidates) == 0 {
		return candidates
	}
	compare := func(a, b string) int {
		x, y := p.in.Reports[a], p.in.Reports[b]
		return cmp.Or(
			cmp.Compare(x.Format, y.Format),
			slices.Compare(releaseNumbers(x.Version), releaseNumbers(y.Version)),
			x.At.Add(-x.Up).Compare(y.At.Add(-y.Up)),
		)
	}
	newest := slices.MaxFunc(candidates, compare)
	return slices.DeleteFunc(slices.Clone(candidates), func(m string) bool { return compare(m, newest) < 0 })
}

// readSuccessor is like successors, for a virtual IP for reads. It chooses among the standbys that are as good
// as all[0] except for being synchronous. all must be the non-empty result of readHolders.
func (p *pass) readSuccessor(address string, all []readHolder) string {
	equal := []string{all[0].member}
	for i := 1; i < len(all); i++ {
		if r := &all[i]; p.readPriority(r) >= 0 && p.readPriority(r) == p.readPriority(&all[0]) {
			equal = append(equal, r.member)
		}
	}
	return p.successors(address, equal)[0]
}

// releaseNumbers returns the major, minor and patch number of a version such as v1.2.3-rc1.
func releaseNumbers(version string) []int {
	n := make([]int, 3)
	_, _ = fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d.%d", &n[0], &n[1], &n[2]) // missing numbers stay 0
	return n
}
