// Package monotonic provides timestamps that fit in one atomic integer and do not follow the wall clock.
package monotonic

import "time"

// Now returns the nanoseconds since the process started, read from the monotonic clock.
func Now() int64 { return int64(time.Since(processStart)) }

var processStart = time.Now()
