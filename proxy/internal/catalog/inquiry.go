package catalog

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// A catalog that is outdated although no DDL has been reported (Schema.Unconfirmed) is most likely still right. The first
// statement that finds it starts an inquiry, which follows these rules:
//
//  1. Statements wait for the refresh, for at most inquiryWait. They do not if it was requested earlier, and so is late.
//  2. They then wait for one call of Cache.Ping. If the primary responds, it runs them as it would after DDL.
//  3. If it does not, Schema.Silent is set, so that reads stay on their standbys.
//  4. The ping is repeated, without any statement waiting for it, until the catalog is confirmed or unused for maxAge.
const (
	inquiryWait = 500 * time.Millisecond
	// maxStatementWait limits each wait of a statement for the catalog. It covers rules 1 and 2.
	maxStatementWait = 2 * time.Second
)

// inquiry is the state for these rules. Entry.mu guards it.
type inquiry struct {
	running bool
	silent  bool          // the last ping had no response
	needed  int64         // monotonic time at which a statement last found the catalog unconfirmed
	wait    chan struct{} // closed and set to nil when statements need not wait any longer
}

func (q *inquiry) endWait() {
	if q.wait != nil {
		close(q.wait)
		q.wait = nil
	}
}

// Inquire starts an inquiry if the catalog is unconfirmed, and reports whether a statement should call AwaitInquiry. It
// does not block.
func (d *Entry) Inquire() (wait bool) {
	now, late := monotonic.Now(), d.queued.Load() || d.Failing()
	d.mu.Lock()
	q, known := &d.mu.inquiry, d.current.Load()
	starts := known.Unconfirmed && !q.running
	if q.needed = now; starts {
		q.running, q.wait = true, make(chan struct{})
	}
	confirmed := q.wait
	d.mu.Unlock()
	if starts {
		if known.Catalog == nil {
			d.hurry.Set()
		}
		d.Get(now)
		d.cache.start(func(ctx context.Context) { d.inquire(ctx, confirmed, late) })
	}
	return confirmed != nil
}

// AwaitInquiry waits as rules 1 and 2 describe.
func (d *Entry) AwaitInquiry(ctx context.Context) {
	d.mu.Lock()
	wait := d.mu.inquiry.wait
	d.mu.Unlock()
	if wait != nil {
		await(ctx, wait, maxStatementWait)
	}
}

// AwaitLoad requests an urgent load, and waits for the end of the next attempt, for at most maxStatementWait.
func (d *Entry) AwaitLoad(ctx context.Context) {
	attempted := make(closingWaiter)
	d.RecheckAfterLoad(attempted)
	await(ctx, attempted, maxStatementWait)
}

// closingWaiter is a Waiter that can be used once.
type closingWaiter chan struct{}

func (w closingWaiter) Recheck() { close(w) }

// await waits until done is closed, for at most the given time.
func await(ctx context.Context, done <-chan struct{}, limit time.Duration) {
	select {
	case <-done:
	case <-time.After(limit):
	case <-ctx.Done():
	}
}

// inquire runs one inquiry. confirmed is the first value of inquiry.wait.
func (d *Entry) inquire(ctx context.Context, confirmed <-chan struct{}, late bool) {
	if !late {
		await(ctx, confirmed, inquiryWait)
	}
	for ctx.Err() == nil {
		known := d.Current()
		silent := known.Unconfirmed && known.Catalog != nil && !d.cache.Ping(ctx, time.Now().Add(-sharedCheckAge))
		if !d.notePing(silent) {
			return
		}
		await(ctx, nil, TickInterval)
	}
}

// notePing applies rules 3 and 4, and reports whether the inquiry continues.
func (d *Entry) notePing(silent bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	q, s := &d.mu.inquiry, *d.current.Load()
	q.running = s.Unconfirmed && monotonic.Now()-q.needed < int64(maxAge)
	if q.silent = silent && q.running; q.silent != s.Silent {
		d.publish(s)
	}
	q.endWait()
	return q.running
}
