// Package logqueue keeps a slow or stalled reader of the pgproxy log from blocking the code that logs.
//
//	goroutine   owner of     fed by                   ends when
//	Queue.run   the output   Queue.Write, a handler   Close was called and the queue is empty
package logqueue

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
)

const (
	// maxBytes limits the size of the queued lines.
	maxBytes = 4 << 20
	// maxWrite is PIPE_BUF. A write up to this size is not interleaved with those of other processes (pipe(7)).
	maxWrite = 4096
	// gatherTime is how long lines about clients are collected after a write, because waking the writer costs more
	// than a line.
	gatherTime = 10 * time.Millisecond
	// flushTime is how long Close waits for the output.
	flushTime = 2 * time.Second
	// RecentLines and recentLineBytes limit the result of Recent.
	RecentLines, recentLineBytes = 1000, 1000
)

// Queue writes lines to an output in the background, in their order. If it is full, it drops the oldest line about a
// client, or else the oldest line. It is safe for concurrent use.
type Queue struct {
	out    io.Writer
	added  notify.Signal
	urgent notify.Signal // ends gatherTime early
	done   chan struct{}

	// Only run uses these fields.
	reported   uint64 // dropped lines that the log has mentioned
	reportedAt time.Time

	mu struct {
		sync.Mutex
		clients, others lines
		bytes           int
		number          uint64       // number of the newest line
		notices         slog.Handler // formats the line about dropped lines; nil before Handler is called
		closed          bool
		recent          []string // see Recent
	}
}

// lines holds the queued lines of one priority, oldest first.
type lines struct {
	queued  []line
	dropped uint64
}

type line struct {
	number uint64
	text   string
}

// Start returns a Queue that writes to out until Close is called.
func Start(out io.Writer) *Queue {
	q := &Queue{out: out, added: notify.NewSignal(), urgent: notify.NewSignal(), done: make(chan struct{})}
	go q.run()
	return q
}

// Write queues one line that is not about a client. It neither blocks nor fails.
func (q *Queue) Write(text []byte) (int, error) {
	q.add(&q.mu.others, text)
	q.urgent.Set()
	return len(text), nil
}

// Dropped returns the number of lines that did not fit into the queue, or that the output has refused.
func (q *Queue) Dropped() (clients, others uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.clients.dropped, q.mu.others.dropped
}

// Recent returns the last lines that are not about a client, whether or not they have been written. It shortens long ones.
func (q *Queue) Recent() string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return strings.Join(q.mu.recent, "")
}

// Close waits until the queued lines are written, but no longer than flushTime.
func (q *Queue) Close() {
	q.mu.Lock()
	q.mu.closed = true
	q.mu.Unlock()
	q.added.Set()
	q.urgent.Set()
	select {
	case <-q.done:
	case <-time.After(flushTime):
	}
}

func (q *Queue) add(to *lines, text []byte) {
	q.mu.Lock()
	q.mu.number++
	q.mu.bytes += len(text)
	to.queued = append(to.queued, line{q.mu.number, string(text)})
	if to == &q.mu.others {
		short := strings.TrimSuffix(string(text[:min(len(text), recentLineBytes)]), "\n") + "\n"
		q.mu.recent = append(q.mu.recent[max(0, len(q.mu.recent)+1-RecentLines):], short)
	}
	for q.mu.bytes > maxBytes && len(q.mu.clients.queued) > 0 {
		q.pop(&q.mu.clients)
		q.mu.clients.dropped++
	}
	for q.mu.bytes > maxBytes && len(q.mu.others.queued) > 1 { // the newest line may be the reason for an exit
		q.pop(&q.mu.others)
		q.mu.others.dropped++
	}
	filling := q.mu.bytes > maxBytes/8
	q.mu.Unlock()
	if q.added.Set(); filling {
		q.urgent.Set()
	}
}

// pop removes and returns the oldest line of from. q.mu must be held.
func (q *Queue) pop(from *lines) string {
	text := from.queued[0].text
	from.queued[0] = line{}
	from.queued = from.queued[1:]
	q.mu.bytes -= len(text)
	return text
}

// oldest returns the list with the oldest line, or nil if the queue is empty. q.mu must be held.
func (q *Queue) oldest() *lines {
	switch clients, others := q.mu.clients.queued, q.mu.others.queued; {
	case len(clients) > 0 && (len(others) == 0 || clients[0].number < others[0].number):
		return &q.mu.clients
	case len(others) > 0:
		return &q.mu.others
	}
	return nil
}

func (q *Queue) run() {
	defer close(q.done)
	buffer := make([]byte, 0, maxWrite)
	for {
		<-q.added
		q.mu.Lock()
		last := q.mu.closed // read first, so that every line from before Close is written
		q.mu.Unlock()
		for q.writeSome(buffer) {
		}
		if last {
			return
		}
		select {
		case <-q.urgent:
		case <-time.After(gatherTime):
		}
	}
}

// writeSome passes the oldest lines to the output in one write. It returns false if the queue was empty.
func (q *Queue) writeSome(buffer []byte) bool {
	var taken []*lines
	q.mu.Lock()
	for from := q.oldest(); from != nil && (taken == nil || len(buffer)+len(from.queued[0].text) <= maxWrite); from = q.oldest() {
		buffer, taken = append(buffer, q.pop(from)...), append(taken, from)
	}
	q.mu.Unlock()
	if taken == nil {
		return false
	}
	if _, err := q.out.Write(buffer); err == nil {
		q.reportDropped()
		return true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, from := range taken {
		from.dropped++
	}
	return true
}

// reportDropped queues a warning about newly dropped lines, whatever the log level. Until the output has caught up, it
// does so once per logthrottle.Interval.
func (q *Queue) reportDropped() {
	q.mu.Lock()
	dropped, behind, notices := q.mu.clients.dropped+q.mu.others.dropped, q.mu.bytes > 0, q.mu.notices
	q.mu.Unlock()
	if dropped == q.reported || notices == nil || behind && time.Since(q.reportedAt) < logthrottle.Interval {
		return
	}
	notice := slog.NewRecord(time.Now(), slog.LevelWarn, "log output is too slow or has failed; some lines were dropped", 0)
	notice.AddAttrs(slog.Uint64("lines", dropped-q.reported))
	q.reported, q.reportedAt = dropped, notice.Time
	_ = notices.Handle(context.Background(), notice) // Write cannot fail
}
