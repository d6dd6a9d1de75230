package ledger

import (
	"context"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

// TestWriter is a running Writer that reports to a test.
type TestWriter struct {
	*Writer
	t        testing.TB
	patience time.Duration
	stop     func()
}

// StartForTest starts a writer that runs until Finish is called or the test ends. The Table must exist.
// patience is the limit for AwaitWrite.
func StartForTest(t testing.TB, patience time.Duration, o Options) *TestWriter {
	w := &TestWriter{Writer: NewWriter(o), t: t, patience: patience}
	w.stop = w.Start(t.Context())
	t.Cleanup(w.stop)
	return w
}

// AwaitWrite waits until a row that was sent after the given time is acknowledged, or ends the test.
func (w *TestWriter) AwaitWrite(after time.Time) {
	w.t.Helper()
	if err := late.Within(w.t.Context(), w.patience, func(ctx context.Context) error { return w.AwaitAcked(ctx, after, 1) }); err != nil {
		late.Fatal(w.t, err)
	}
}

// Finish stops the writer, reads its rows through Options.Connect, and fails the test if Account.Check fails.
func (w *TestWriter) Finish(mayLose int) Account {
	w.t.Helper()
	w.stop()
	a, err := w.Account(w.t.Context(), w.options.Connect.Query, time.Time{})
	if err != nil {
		w.t.Fatal(err)
	}
	if err := a.Check(mayLose); err != nil {
		w.t.Error(err)
	} else {
		w.t.Log(&a)
	}
	return a
}
