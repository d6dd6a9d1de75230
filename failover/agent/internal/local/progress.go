package local

import (
	"context"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// Progress observes the work of the server's checkpointer and startup process.
func (s *Server) Progress() pgproc.Reading { return s.meter.Read(s.DataDir()) }

// WhileAdvancing returns a context that ends when the server's work has not advanced for limit. context.Cause then
// says so. The caller must call the function that is returned.
func (s *Server) WhileAdvancing(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	began, dir, done := time.Now(), s.DataDir(), make(chan struct{})
	go func() {
		defer close(done)
		for sleep.For(ctx, pgproc.MeterInterval) {
			if min(time.Since(began), s.meter.Read(dir).Idle()) >= limit {
				cancel(fmt.Errorf("the server has made no progress for %v", limit))
			}
		}
	}()
	return ctx, func() { cancel(nil); <-done }
}
