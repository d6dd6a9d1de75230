package scenario

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// longSessions are patient clients of the virtual IP whose work on the primary cannot survive the loss of a server
// connection. Some are idle, and the others keep data in flight in each direction.
type longSessions struct {
	key     int64         // identifies their advisory lock, channel and rows
	ending  chan struct{} // closed when the clients must complete their work
	cancel  context.CancelFunc
	running sync.WaitGroup
	errs    []error // one for each client; valid once running has ended
}

// startLongSessions returns when all clients are at work. They end with finish, cancel or ctx.
func (r *Run) startLongSessions(ctx context.Context) (*longSessions, error) {
	l := &longSessions{key: time.Now().UnixNano(), ending: make(chan struct{})}
	clients := []struct {
		name, first string
		work        func(context.Context, *pgx.Conn) error
	}{
		{"advisory lock", fmt.Sprintf("SELECT pg_advisory_lock(%d)", l.key), l.holdLock},
		{"long statement", "CREATE TABLE IF NOT EXISTS long_work (key bigint)", l.awaitLock},
		{"transaction", "BEGIN; INSERT INTO long_work VALUES (0)", l.transact},
		{"COPY", "", l.copyRows},
		{"LISTEN", fmt.Sprint("LISTEN c", l.key), l.listen},
		{"NOTIFY", "", l.notify},
	}
	ctx, l.cancel = context.WithCancel(ctx)
	defer time.AfterFunc(waitTimeout, l.cancel).Stop()
	defer r.wait.Go(l.running.Wait)
	l.errs = make([]error, len(clients))
	for i, c := range clients {
		conn, err := pgx.ConnectConfig(ctx, r.ServiceConfig(waitTimeout))
		if err == nil {
			_, err = conn.Exec(ctx, c.first)
		}
		if err != nil {
			l.cancel()
			ledger.HangUp(conn)
			return nil, fmt.Errorf("start the %s: %w", c.name, err)
		}
		l.running.Go(func() {
			defer ledger.HangUp(conn)
			if err := c.work(ctx, conn); err != nil {
				l.errs[i] = fmt.Errorf("the %s failed at %s: %w", c.name, time.Now().Format(stamp), err)
			}
		})
	}
	err := await.Poll(ctx, "the long statement and the COPY run on the primary", func(ctx context.Context) error {
		n, err := r.Primary.Query(ctx, fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%%-- %d'", l.key))
		return errors.Join(err, await.Equal(n, "2"))
	})
	if err != nil {
		l.cancel()
	}
	return l, err
}

// finish lets the clients complete their work, and returns the error of each client that has failed.
func (l *longSessions) finish() (failed []error) {
	defer l.cancel()
	defer time.AfterFunc(checkTimeout, l.cancel).Stop()
	close(l.ending)
	l.running.Wait()
	for _, err := range l.errs {
		if err != nil {
			failed = append(failed, err)
		}
	}
	return failed
}

// repeat calls step with 0, 1 and so on until finish is called, and returns the number of calls.
func (l *longSessions) repeat(ctx context.Context, step func(int) error) (n int, err error) {
	for ; err == nil; n++ {
		select {
		case <-l.ending:
			return n, nil
		case <-ctx.Done():
			return n, ctx.Err()
		case <-time.After(2 * pace):
			err = step(n)
		}
	}
	return n, err
}

func (l *longSessions) holdLock(ctx context.Context, conn *pgx.Conn) error {
	select {
	case <-l.ending:
	case <-ctx.Done():
	}
	return expectValue(ctx, conn, fmt.Sprintf("SELECT pg_advisory_unlock(%d)", l.key), true)
}

// awaitLock runs one statement for as long as holdLock has its lock.
func (l *longSessions) awaitLock(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO long_work SELECT 0 FROM pg_advisory_xact_lock(%d) -- %[1]d", l.key))
	return err
}

func (l *longSessions) transact(ctx context.Context, conn *pgx.Conn) error {
	n, err := l.repeat(ctx, func(int) error {
		_, err := conn.Exec(ctx, "INSERT INTO long_work VALUES ($1)", l.key)
		return err
	})
	if err == nil {
		_, err = conn.Exec(ctx, "COMMIT")
	}
	if err != nil {
		return err
	}
	return expectValue(ctx, conn, fmt.Sprint("/* pgproxy: primary */ SELECT count(*) FROM long_work WHERE key = ", l.key), n)
}

func (l *longSessions) copyRows(ctx context.Context, conn *pgx.Conn) error {
	rows, w := io.Pipe()
	defer rows.Close()
	sent := make(chan int, 1)
	l.running.Go(func() {
		n, err := l.repeat(ctx, func(int) error { _, err := io.WriteString(w, "0\n"); return err })
		sent <- n
		w.CloseWithError(err)
	})
	tag, err := conn.PgConn().CopyFrom(ctx, rows, fmt.Sprint("COPY long_work FROM STDIN -- ", l.key))
	if err != nil {
		return err
	}
	return await.Equal(int(tag.RowsAffected()), <-sent)
}

// notify sends numbered notifications, and then the last one with a period after its number.
func (l *longSessions) notify(ctx context.Context, conn *pgx.Conn) error {
	send := func(n int, suffix string) error {
		_, err := conn.Exec(ctx, fmt.Sprintf("NOTIFY c%d, '%d%s'", l.key, n, suffix))
		return err
	}
	n, err := l.repeat(ctx, func(n int) error { return send(n, "") })
	if err != nil {
		return err
	}
	return send(n, ".")
}

func (l *longSessions) listen(ctx context.Context, conn *pgx.Conn) error {
	for n := 0; ; n++ {
		got, err := conn.WaitForNotification(ctx)
		if err != nil || got.Payload == fmt.Sprint(n, ".") {
			return err
		}
		if err := await.Equal(got.Payload, fmt.Sprint(n)); err != nil {
			return err
		}
	}
}

func expectValue[V comparable](ctx context.Context, conn *pgx.Conn, sql string, want V) error {
	var got V
	if err := conn.QueryRow(ctx, sql).Scan(&got); err != nil {
		return err
	}
	return await.Equal(got, want)
}
