package health

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestRoundsReplayed(t *testing.T) {
	var r sampleHistory
	at := func(lsn cluster.LSN) primaryPosition { return primaryPosition{lsn: lsn} }
	want := func(timeline uint32, lsn cluster.LSN, before, round uint64) {
		t.Helper()
		if got := r.advance(cluster.Replayed{Timeline: timeline, LSN: lsn, Round: before}).Round; got != round {
			t.Errorf("%v on timeline %d, round %d before: %d, want %d", lsn, timeline, before, got, round)
		}
	}
	want(1, 100, 0, 0)
	r = r.add("p", 1, 1, at(100)).add("p", 1, 2, at(200)).add("p", 1, 3, at(200)).add("p", 1, 4, at(300))
	want(1, 99, 0, 0)
	want(1, 100, 0, 1)
	want(1, 199, 0, 1)
	want(1, 200, 0, 3)
	want(1, 400, 0, 4)
	want(2, 400, 4, 0) // positions on another timeline are not comparable
	for i := range uint64(2 * maxRounds) {
		r = r.add("p", 1, 5+i, at(cluster.LSN(1000+i)))
	}
	if len(r.all) > maxRounds {
		t.Errorf("%d rounds are kept", len(r.all))
	}
	want(1, 300, 4, 4) // a known round is kept after it drops out of the history
	want(1, 300, 0, 0)
	want(1, 1000+2*maxRounds, 0, 4+2*maxRounds)
	r = r.add("q", 2, 5000, at(100))
	want(1, 1e6, 0, 0)
	want(2, 100, 0, 5000)
	r = r.add("q", 2, 5001, at(50)) // restored data has a lower position
	want(2, 50, 0, 5001)
}
