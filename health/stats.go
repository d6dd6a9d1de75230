package health

import "time"

// Stats holds the health check statistics of one backend, for SHOW pool_health_check_stats. One check
// consists of a probe and its retries.
type Stats struct {
	Total, Success, Fail uint64
	Skip                 uint64 // checks that were skipped because of a local problem
	Retry, MaxRetry      uint64 // total retries, and the most retries in one check

	// The durations exclude skipped checks.
	MinDuration, MaxDuration, TotalDuration time.Duration

	Last, LastSuccess, LastSkip, LastFail time.Time // zero if there was no such check
}

// AverageRetry returns the average number of retries per check.
func (s Stats) AverageRetry() float64 {
	if s.Total == 0 {
		return 0
	}
	return float64(s.Retry) / float64(s.Total)
}

// AverageDuration returns the average duration of the checks that were not skipped.
func (s Stats) AverageDuration() time.Duration {
	if n := s.Success + s.Fail; n > 0 {
		return s.TotalDuration / time.Duration(n)
	}
	return 0
}

// skipped returns s updated with a skipped check.
func (s Stats) skipped(at time.Time) Stats {
	s.Total++
	s.Skip++
	s.Last, s.LastSkip = at, at
	return s
}

// checked returns s updated with a completed check that ended at the given time.
func (s Stats) checked(at time.Time, took time.Duration, retries int, ok bool) Stats {
	s.Total++
	s.Retry += uint64(retries)
	s.MaxRetry = max(s.MaxRetry, uint64(retries))
	if s.Success+s.Fail == 0 || took < s.MinDuration {
		s.MinDuration = took
	}
	s.MaxDuration = max(s.MaxDuration, took)
	s.TotalDuration += took
	s.Last = at
	if ok {
		s.Success++
		s.LastSuccess = at
	} else {
		s.Fail++
		s.LastFail = at
	}
	return s
}
