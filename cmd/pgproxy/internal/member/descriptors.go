package member

import (
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

// shortageGap is how long descriptors must be available before a shortage has ended. A few become free all the time.
const shortageGap = 5 * time.Second

// shortage tracks how long file descriptors have been short.
type shortage struct {
	mu          sync.Mutex
	since, last time.Time
}

// observe records whether descriptors are short now. It returns the time from the first to the last such observation, or
// 0 if the shortage has ended.
func (s *shortage) observe(short bool) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	ended := now.Sub(s.last) >= shortageGap
	switch {
	case short && ended:
		s.since, s.last = now, now
	case short:
		s.last = now
	case ended:
		return 0
	}
	return max(s.last.Sub(s.since), 1)
}

// reportDescriptors adds a shortage of file descriptors to the member's report.
func (m *member) reportDescriptors(r *cluster.Report) {
	r.NoDescriptors = m.noDescriptors.observe(exhaustion.NoDescriptors())
	r.FewDescriptors = m.fewDescriptors.observe(m.server != nil && m.server.FewDescriptors())
}
