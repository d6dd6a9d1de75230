package consistency

import "time"

const (
	seriesLength = 8                    // number of reads on a standby that are judged together
	cheapRead    = 4 * time.Millisecond // a read that takes longer, on either server, follows the weights
	seriesTime   = time.Second          // how long a series stays on the primary before it is judged again
	maxCredit    = 20 * time.Millisecond
)

// Series decides whether one session's reads are faster on the primary. A read that must see all commits asks the
// primary for its WAL position before it runs on a standby, which costs more than a cheap read itself.
//
//  1. The reads move to the primary if the last seriesLength reads were cheap, and the session has spent more than a
//     quarter of its time in waits that only a standby needs. Slow or occasional reads therefore stay.
//  2. Each read on the primary gains or loses time against the mean of those reads, or against cheapRead if that is
//     less. The reads return when they have lost maxCredit, so a busy primary gets few, and a single delay has no effect.
//  3. They return in any case after seriesTime, and move at most once in that time.
//
// Times are those of monotonic.Now. The zero value is ready to use.
type Series struct {
	// The first four fields describe the reads on the standby that have not been judged yet.
	began       int64
	reads       int
	waited, ran time.Duration

	allowance, credit time.Duration
	until             int64
}

// OnPrimary reports whether the next read should run on the primary.
func (s *Series) OnPrimary(now int64) bool { return s.credit > 0 && now < s.until }

// Waited records a wait that has just ended, and that reading only from the primary would have saved.
func (s *Series) Waited(now int64, d time.Duration) {
	if !s.OnPrimary(now) {
		s.begin(now, d)
		s.waited += d
	}
}

// RanOnStandby records a read that a standby has just answered. took does not include the wait for a WAL position.
func (s *Series) RanOnStandby(now int64, took time.Duration) {
	s.begin(now, took)
	s.ran += took
	if s.reads++; s.reads < seriesLength {
		return
	}
	if now >= s.until && s.ran < seriesLength*cheapRead && 4*s.waited > time.Duration(now-s.began) {
		s.allowance, s.credit, s.until = min((s.waited+s.ran)/seriesLength, cheapRead), maxCredit, now+int64(seriesTime)
	}
	s.reads, s.waited, s.ran = 0, 0, 0
}

// RanOnPrimary records a read that the primary has answered because of OnPrimary.
func (s *Series) RanOnPrimary(took time.Duration) {
	s.credit = min(s.credit+s.allowance-took, maxCredit)
}

// begin notes the start of the next reads to judge, if something that has just taken d is the first part of them.
func (s *Series) begin(now int64, d time.Duration) {
	if s.reads == 0 && s.waited == 0 {
		s.began = now - int64(d)
	}
}
