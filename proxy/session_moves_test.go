package proxy

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// TestManySessionsRarelyMove checks that the number of moves between the primary and a standby does not grow with
// the number of sessions, and that the reads follow the weights all the same, also after the standby was away.
func TestManySessionsRarelyMove(t *testing.T) {
	primary, standby := lb.Candidate{Name: "h1", Weight: 1, Primary: true}, lb.Candidate{Name: "h2", Weight: 2}
	alone := &upstream.Routing{All: []lb.Candidate{primary}, PrimaryWeight: 1}
	both := &upstream.Routing{
		All: []lb.Candidate{primary, standby}, Standbys: []lb.Candidate{standby},
		PrimaryWeight: 1, StandbyWeight: 2,
	}
	for _, sessions := range []int{1, 10, 64, 3000} {
		s := newTest(t, testConfig(t), newFakeCluster(testState("h:1", "h:2")), Deps{})
		envs, last := make([]*sessionEnv, sessions), make([]string, sessions)
		for i := range envs {
			envs[i] = newSessionEnv(s.newSession(t.Context(), testClient("u")))
		}
		now := monotonic.Now()
		// read lets each session read twice per second. It returns the primary's share of the reads.
		read := func(r *upstream.Routing, seconds int) (share float64, moves int) {
			s.cluster.Routing.Store(r)
			for range 2 * seconds {
				for i, env := range envs {
					now += int64(time.Second)/int64(2*sessions) + 1
					env.setTime(now)
					name := env.Choose("", lb.ToAny)
					if name != last[i] {
						moves++
					}
					if last[i] = name; name == "" {
						share += 1 / float64(2*seconds*sessions)
					}
				}
			}
			return share, moves
		}
		for _, before := range []*upstream.Routing{both, alone} {
			read(before, 1)
			read(both, 1)
			const seconds = 30
			if share, moves := read(both, seconds); share < 0.28 || share > 0.39 || moves > 10*(seconds+1) {
				t.Errorf("%d sessions, %d standbys before: the primary has %.2f of the reads, with %d moves in %d s",
					sessions, len(before.Standbys), share, moves, seconds)
			}
		}
	}
}
