package scenario

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

const (
	manySessions = 500
	sessionsPace = 2 * time.Second       // interval between the inserts of one session
	sessionsRamp = 20 * time.Millisecond // interval between the first logins
)

// openSessions keeps manySessions sessions without state writing through a change, and checks rule 22.
func (r *Run) openSessions(change injection) busyCondition {
	return func(ctx context.Context) (func() error, error) {
		writing, cancel := context.WithCancel(ctx)
		var running sync.WaitGroup
		stop := func() { cancel(); running.Wait() }
		var writers []*ledger.Writer
		for i := range manySessions {
			w := NewWriter(fmt.Sprint(r.Writer.Name(), "-", i), sessionsPace, func() *pgx.ConnConfig { return r.ServiceConfig(checkTimeout) })
			w.SetTimeout(settleTime)
			writers = append(writers, w)
			running.Go(func() { w.Run(writing) })
			sleep.For(ctx, sessionsRamp)
		}
		allWrite := func() error {
			if err := awaitEach(ctx, writers); err != nil {
				return fmt.Errorf("rule 22: %w", err)
			}
			return nil
		}
		if err := allWrite(); err != nil {
			stop()
			return nil, err
		}
		// Sessions end with their pgproxy.
		keepsHolder := change.host != r.Holder && (change.part != "power" || r.Primary != r.Holder)
		return func() error {
			err := allWrite()
			stop()
			return errors.Join(err, checkSessions(writers, change.isFault(), keepsHolder))
		}, nil
	}
}

// checkSessions returns an error with the number of each kind of failure that rule 22 forbids.
func checkSessions(writers []*ledger.Writer, crashed, keepsHolder bool) error {
	counts := map[string]int{}
	for _, w := range writers {
		rows, sessions, _ := w.Rows()
		if keepsHolder && sessions > 1 {
			counts["the session was ended"]++
		}
		for _, row := range rows {
			refusal, _ := errors.AsType[*pgconn.PgError](row.Err)
			if row.Err != nil && keepsHolder && (!crashed || sessions > 1) || refusal != nil && refusal.Code == pgerrcode.TooManyConnections {
				counts[row.Err.Error()]++
			}
		}
	}
	if len(counts) > 0 {
		return fmt.Errorf("rule 22: the sessions had these failures, want none: %v", counts)
	}
	return nil
}
