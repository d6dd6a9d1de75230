package proxy

import (
	"context"
	"log/slog"
	"time"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// loginLog logs client logins, disconnects and slow statements.
type loginLog struct {
	log *slog.Logger
	on  func() bool // reports whether log.connections is enabled
}

func newLoginLog(log *slog.Logger, on func() bool) *loginLog {
	return &loginLog{log: log, on: on}
}

func (l *loginLog) add(at time.Time, message string, about []slog.Attr) {
	l.addAt(slog.LevelInfo, at, message, about)
}

// addAt calls the handler directly, which saves the event loop the stack walk of slog.Logger.
func (l *loginLog) addAt(level slog.Level, at time.Time, message string, about []slog.Attr) {
	if handler := l.log.Handler(); handler.Enabled(context.Background(), level) {
		line := slog.NewRecord(at, level, message, 0)
		line.AddAttrs(about...)
		_ = handler.Handle(context.Background(), line) // slog.Logger also ignores this error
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
