package proxy

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

const (
	// maxLoginLines limits the number of lines that are buffered while the log output is slow. Further lines
	// are dropped and counted.
	maxLoginLines = 4096
	// loginLogDelay is how long log lines are collected before they are written, because waking the writer
	// goroutine costs more than writing one line. They are written sooner if the buffer becomes half full.
	loginLogDelay = 100 * time.Millisecond
)

// loginLog logs client logins, disconnects and slow statements in the background, so that a slow log never delays a client.
// Lines keep their order and their original timestamps.
type loginLog struct {
	log   *slog.Logger
	on    func() bool // reports whether log.connections is enabled
	added notify.Signal
	mu    struct {
		sync.Mutex
		lines  []slog.Record
		missed int
	}
}

func newLoginLog(log *slog.Logger, on func() bool) *loginLog {
	return &loginLog{log: log, on: on, added: notify.NewSignal()}
}

func (l *loginLog) add(at time.Time, message string, about []slog.Attr) {
	l.addAt(slog.LevelInfo, at, message, about)
}

func (l *loginLog) addAt(level slog.Level, at time.Time, message string, about []slog.Attr) {
	line := slog.NewRecord(at, level, message, 0)
	line.AddAttrs(about...)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.lines) == maxLoginLines {
		l.mu.missed++
		return
	}
	l.mu.lines = append(l.mu.lines, line)
	if n := len(l.mu.lines); n == 1 || n >= maxLoginLines/2 {
		l.added.Set()
	}
}

// run writes buffered lines until ctx is canceled, and then writes the remaining lines.
func (l *loginLog) run(ctx context.Context) {
	for {
		select {
		case <-l.added:
		case <-ctx.Done():
		}
		select {
		case <-time.After(loginLogDelay):
		case <-l.added:
		case <-ctx.Done():
		}
		// Check for shutdown before writing. A check afterwards could lose lines that were added during the
		// write.
		last := ctx.Err() != nil
		l.write()
		if last {
			return
		}
	}
}

func (l *loginLog) write() {
	l.mu.Lock()
	lines, missed := l.mu.lines, l.mu.missed
	l.mu.lines, l.mu.missed = nil, 0
	l.mu.Unlock()
	handler := l.log.Handler()
	for _, line := range lines {
		if handler.Enabled(context.Background(), line.Level) {
			_ = handler.Handle(context.Background(), line) // slog.Logger also ignores this error
		}
	}
	if missed > 0 {
		l.log.Warn("log output is too slow; some lines about clients were dropped", "lines", missed)
	}
}

// loggedIn logs the start of a client's session. serverConn is nil if the session has no server connection
// yet.
func (l *loginLog) loggedIn(c *client, serverConn *pool.LeasedConn) {
	if !l.on() {
		return
	}
	c.loggedInAt = time.Now()
	about := c.describe()
	if serverConn != nil {
		c.lastServer.backend, c.lastServer.pid = serverConn.Backend, serverConn.PID
		about = append(about, c.lastServerAttrs()...)
	}
	l.add(c.loggedInAt, "client logged in", about)
}

// loggedOut logs the end of a session whose start was logged. The line includes the last server process that
// the session used. That links it to the server log, which shows pgproxy's address instead of the client's.
func (l *loginLog) loggedOut(c *client) {
	if c.loggedInAt.IsZero() {
		return
	}
	now := time.Now()
	about := append(c.describe(), slog.String("after", now.Sub(c.loggedInAt).Round(time.Millisecond).String()))
	if c.lastServer.backend != "" {
		about = append(about, c.lastServerAttrs()...)
	}
	l.add(now, "client left", about)
}

func (c *client) describe() []slog.Attr {
	return c.identify(slog.String("method", c.Method.String()), slog.Bool("tls", c.raw != c.conn || c.sock != nil && c.sock.tls != nil))
}

// identify returns the attributes that say who the client is, with more after its address.
func (c *client) identify(more ...slog.Attr) []slog.Attr {
	about := append(make([]slog.Attr, 0, 8), slog.String("user", c.User), slog.String("database", c.Database), slog.String("client", c.Addr()))
	about = append(about, more...)
	if len(c.upstream.server.upstreams()) > 1 {
		about = append(about, slog.String("cluster", c.upstream.name))
	}
	if c.requested.Database != c.Database {
		about = append(about, slog.String("alias", c.requested.Database))
	}
	if c.role() != c.User {
		about = append(about, slog.String("role", c.role()))
	}
	return about
}

func (c *client) lastServerAttrs() []slog.Attr {
	return []slog.Attr{slog.String("backend", c.lastServer.backend), slog.Uint64("server_pid", uint64(c.lastServer.pid))}
}
