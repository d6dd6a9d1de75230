package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestReplayRate(t *testing.T) {
	var r ReplayRate
	for i, step := range []struct {
		name          string
		replayed, end cluster.LSN // megabytes
		held          bool
		want          time.Duration
	}{
		{"a new backlog has the assumed rate", 0, 64, false, time.Second},
		{"the rate is measured", 2, 64, false, 31 * time.Second},
		{"a held replay keeps the rate", 3, 103, true, 50 * time.Second},
		{"so does the end of the hold", 4, 104, false, 50 * time.Second},
		{"rates are averaged", 10, 110, false, 25 * time.Second},
		{"a standby that keeps up forgets the rate", 110, 238, false, 2 * time.Second},
		{"no backlog", 238, 238, false, 0},
		{"another backlog", 238, 302, false, time.Second},
		{"its rate is measured", 242, 302, false, 15 * time.Second},
		{"a standstill keeps the rate", 242, 302, false, 15 * time.Second},
		{"a restart forgets the rate", 174, 302, false, 2 * time.Second},
	} {
		if got := r.Observe(time.Unix(int64(i), 0), step.replayed<<20, step.end<<20, step.held); got != step.want {
			t.Errorf("%s: Observe = %v, want %v", step.name, got, step.want)
		}
	}
}
