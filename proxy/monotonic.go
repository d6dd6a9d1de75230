package proxy

import "time"

// monotonic returns the nanoseconds since the process started, read from the monotonic clock.
func monotonic() int64 { return int64(time.Since(processStart)) }

var processStart = time.Now()
