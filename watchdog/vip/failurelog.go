package vip

import (
	"log/slog"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// failureLog logs a recurring error the first time, and then once a minute with a count.
type failureLog struct {
	log      *slog.Logger
	throttle logthrottle.Throttle
}

func (f *failureLog) failed(doing string, err error) {
	if n := f.throttle.Count(doing + ": " + err.Error()); n > 0 {
		f.log.Error("virtual IP: cannot "+doing, "error", err, "times", n)
	}
}

// recovered resets the throttle after a success, so that the next error is logged at once.
func (f *failureLog) recovered() { f.throttle.Reset() }
