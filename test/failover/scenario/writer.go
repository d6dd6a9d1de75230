package scenario

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

const (
	// pace is the interval between inserts of the main writer (20 per second).
	pace = 50 * time.Millisecond
	// connectTimeout is the connection timeout that the manual recommends for clients.
	connectTimeout = 2 * time.Second
	// statementTimeout is the time after which a writer abandons a statement and reconnects. The kernel of a
	// frozen host still acknowledges packets, so only a timeout reveals the failure.
	statementTimeout = 2 * time.Second
	// commitsLocally ends the name of a writer whose commits do not wait for a standby. A failover may lose its
	// last rows.
	commitsLocally = "-local"
)

// NewWriter returns a writer with statementTimeout that inserts a row at the given interval.
func NewWriter(name string, every time.Duration, config func() *pgx.ConnConfig) *ledger.Writer {
	return ledger.NewWriter(ledger.Options{Name: name, Connect: connectWith(config), Every: every, Timeout: statementTimeout})
}

func connectWith(config func() *pgx.ConnConfig) ledger.Connect {
	return func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, config()) }
}

// allRows returns the attempted inserts of all writers.
func allRows(writers []*ledger.Writer) (rows []ledger.Row) {
	for _, w := range writers {
		rows = append(rows, w.Attempts()...)
	}
	return rows
}

// awaitEach waits until each writer has had a further row acknowledged.
func awaitEach(ctx context.Context, writers []*ledger.Writer) error {
	since := time.Now()
	return late.Within(ctx, waitTimeout, func(ctx context.Context) error {
		for _, w := range writers {
			if err := w.AwaitAcked(ctx, since, 1); err != nil {
				return err
			}
		}
		return nil
	})
}
