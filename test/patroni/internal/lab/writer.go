package lab

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// WriteEvery is the interval between the rows of a Writer.
const WriteEvery = 50 * time.Millisecond

// Writer is a ledger.Writer with a second session that stays idle.
type Writer struct {
	lab  *Lab
	rows *ledger.Writer
	idle *pgx.Conn
	stop func() // stops the writing and waits for it
}

// StartWriter waits until a write through the proxy succeeds, and then keeps writing until ctx ends or Account
// is called.
func (l *Lab) StartWriter(ctx context.Context, p *Proxy) (*Writer, error) {
	w := &Writer{lab: l}
	if err := await.Poll(ctx, p.Name+" accepts writes", func(ctx context.Context) (err error) {
		if w.idle, err = l.Connect(ctx, p.Address(), "app"); err != nil {
			return err
		}
		if _, err = w.idle.Exec(ctx, "SET application_name = 'idle'; INSERT INTO rows VALUES ('idle', 0)"); err != nil {
			w.idle.Close(ctx)
		}
		return err
	}); err != nil {
		return nil, err
	}
	w.rows = ledger.NewWriter(ledger.Options{
		Name:    fmt.Sprintf("%s-%d", p.Name, time.Now().UnixNano()), // a test may start several writers on one proxy
		Connect: l.connectTo(p.Address(), "app"), Every: WriteEvery, RetryAfter: WriteEvery,
	})
	w.stop = w.rows.Start(ctx)
	return w, w.Await(ctx, time.Now(), l.Members...)
}

func (l *Lab) connectTo(address, user string) ledger.Connect {
	return func(ctx context.Context) (*pgx.Conn, error) { return l.Connect(ctx, address, user) }
}

// Last returns when the last row on one of the given servers was acknowledged, or the zero time.
func (w *Writer) Last(on ...*Member) time.Time { return last(w.rows.Attempts(), on) }

func last(rows []ledger.Row, on []*Member) time.Time {
	for _, r := range slices.Backward(rows) {
		if r.Outcome == ledger.Acked && slices.ContainsFunc(on, func(m *Member) bool { return m.IP == r.Address() }) {
			return r.Done
		}
	}
	return time.Time{}
}

// Await waits until a row on one of the given servers is acknowledged after the given time.
func (w *Writer) Await(ctx context.Context, after time.Time, on ...*Member) error {
	return w.rows.Await(ctx, "the expected server acknowledges a row", func(rows []ledger.Row) bool { return last(rows, on).After(after) })
}

// Account describes what a Writer has experienced.
type Account struct {
	ledger.Account
	Errors   int  // failed statements and logins
	IdleKept bool // the idle session has kept its setting and can still write
}

// Account stops the Writer and compares its rows with those of the leader.
func (w *Writer) Account(ctx context.Context, leader *Member) (Account, error) {
	w.stop()
	defer w.idle.Close(ctx)
	a, err := w.rows.Account(ctx, w.lab.connectTo(leader.Address(), "postgres").Query, time.Time{})
	if err != nil {
		return Account{}, err
	}
	var name string
	err = w.idle.QueryRow(ctx, "INSERT INTO rows VALUES ('idle', 1) RETURNING current_setting('application_name')").Scan(&name)
	return Account{Account: a, Errors: len(a.Failed) + len(a.Unknown) + len(a.Refused), IdleKept: err == nil && name == "idle"}, nil
}
