package lab

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// WriteEvery is the interval between the rows of a Writer.
const WriteEvery = 50 * time.Millisecond

// Writer is a client that inserts numbered rows, and reconnects if its connection breaks. It has a second
// session that stays idle.
type Writer struct {
	lab   *Lab
	proxy *Proxy
	idle  *pgx.Conn
	stop  func() // stops the writing and waits for it

	mu struct {
		sync.Mutex
		rows   []row // the acknowledged rows
		errors int
	}
}

type row struct {
	n      int
	at     time.Time // when the row was acknowledged
	server string    // IP address of the server that has inserted it
}

// StartWriter waits until a write through the proxy succeeds, and then keeps writing until ctx ends or Account
// is called.
func (l *Lab) StartWriter(ctx context.Context, p *Proxy) (*Writer, error) {
	w := &Writer{lab: l, proxy: p}
	if err := rig.Poll(ctx, p.Name+" accepts writes", func(ctx context.Context) (err error) {
		if w.idle, err = l.Connect(ctx, p.Address(), "app"); err != nil {
			return err
		}
		if _, err = w.idle.Exec(ctx, "SET application_name = 'idle'; INSERT INTO written VALUES ('idle', 0)"); err != nil {
			w.idle.Close(ctx)
		}
		return err
	}); err != nil {
		return nil, err
	}
	writing, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { w.write(writing) })
	w.stop = func() { cancel(); running.Wait() }
	return w, w.Await(ctx, time.Now(), l.Members...)
}

func (w *Writer) write(ctx context.Context) {
	tick := time.NewTicker(WriteEvery)
	defer tick.Stop()
	var conn *pgx.Conn
	for n := 1; ctx.Err() == nil; n++ {
		var err error
		if conn == nil || conn.IsClosed() {
			conn, err = w.lab.Connect(ctx, w.proxy.Address(), "app")
		}
		var server string
		if err == nil {
			err = conn.QueryRow(ctx, "INSERT INTO written VALUES ($1, $2) RETURNING host(inet_server_addr())", w.proxy.Name, n).Scan(&server)
		}
		w.mu.Lock()
		if err == nil {
			w.mu.rows = append(w.mu.rows, row{n, time.Now(), server})
		} else if ctx.Err() == nil {
			w.mu.errors++
		}
		w.mu.Unlock()
		<-tick.C
	}
	if conn != nil {
		conn.Close(ctx)
	}
}

// Last returns when the last row on one of the given servers was acknowledged, or the zero time.
func (w *Writer) Last(on ...*Member) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range slices.Backward(w.mu.rows) {
		if slices.ContainsFunc(on, func(m *Member) bool { return m.IP == r.server }) {
			return r.at
		}
	}
	return time.Time{}
}

// Await waits until a row on one of the given servers is acknowledged after the given time.
func (w *Writer) Await(ctx context.Context, after time.Time, on ...*Member) error {
	return rig.Poll(ctx, "a write through "+w.proxy.Name+" succeeds", func(context.Context) error {
		if last := w.Last(on...); !last.After(after) {
			return fmt.Errorf("the last write on the expected server was at %s", last.Format(time.StampMilli))
		}
		return nil
	})
}

// Account describes what a Writer has experienced.
type Account struct {
	Gap      time.Duration // longest time between two acknowledged rows
	Lost     int           // acknowledged rows that the leader does not have
	Errors   int           // failed statements and logins
	IdleKept bool          // the idle session has kept its setting and can still write
}

// Account stops the Writer and compares its rows with those of the leader.
func (w *Writer) Account(ctx context.Context, leader *Member) (Account, error) {
	w.stop()
	defer w.idle.Close(ctx)
	conn, err := w.lab.Connect(ctx, leader.Address(), "postgres")
	if err != nil {
		return Account{}, err
	}
	defer conn.Close(ctx)
	var stored []int
	if err := conn.QueryRow(ctx, "SELECT array_agg(n ORDER BY n) FROM written WHERE writer = $1", w.proxy.Name).Scan(&stored); err != nil {
		return Account{}, err
	}
	a := Account{Errors: w.mu.errors}
	for i, r := range w.mu.rows {
		if _, found := slices.BinarySearch(stored, r.n); !found {
			a.Lost++
		}
		a.Gap = max(a.Gap, r.at.Sub(w.mu.rows[max(i-1, 0)].at))
	}
	var name string
	err = w.idle.QueryRow(ctx, "INSERT INTO written VALUES ('idle', 1) RETURNING current_setting('application_name')").Scan(&name)
	a.IdleKept = err == nil && name == "idle"
	return a, nil
}
