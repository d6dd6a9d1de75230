// Package loginlog logs failed logins to the servers, with their reasons and at a bounded rate.
package loginlog

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// Login describes an attempt to log in.
type Login struct {
	For      string // the purpose, such as "a client"; one of a few constant texts
	Server   string // name of the backend
	User     string
	Database string
}

// maxCauses limits the lines per logthrottle.Interval for one purpose and server.
const maxCauses = 8

// Log logs each cause at most once per logthrottle.Interval, purpose and server, so that a frequent cause hides
// no other. The zero value is ready to use, and is safe for concurrent use.
type Log struct {
	mu struct {
		sync.Mutex
		causes map[stream][]*cause
	}
}

type stream struct{ purpose, server string }

type cause struct {
	name   string
	logged time.Time
	count  int // failures since logged
}

// Note logs the result err of a login. It does nothing if err or log is nil, or if the caller has canceled ctx.
func (l *Log) Note(ctx context.Context, log *slog.Logger, login Login, err error) {
	if err == nil || log == nil || errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, context.Canceled) {
		return
	}
	name, level := causeOf(err), slog.LevelWarn
	if name == pgerrcode.CannotConnectNow { // the server is starting or stopping
		level = slog.LevelInfo
	}
	if n := l.count(stream{login.For, login.Server}, name); n > 0 {
		log.Log(ctx, level, "cannot log in to a server",
			"for", login.For, "server", login.Server, "user", login.User, "database", login.Database, "error", exhaustion.Explain(err), "count", n)
	}
}

// count records a failure. If it is to be logged, count returns the number of failures with that cause since the
// last line. Otherwise it returns 0.
func (l *Log) count(s stream, name string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := func(c *cause) bool { return time.Since(c.logged) >= logthrottle.Interval }
	causes := l.mu.causes[s]
	i := slices.IndexFunc(causes, func(c *cause) bool { return c.name == name })
	if i < 0 {
		if len(causes) == maxCauses {
			causes = slices.DeleteFunc(causes, due)
		}
		if len(causes) == maxCauses {
			return 0
		}
		if l.mu.causes == nil {
			l.mu.causes = make(map[stream][]*cause)
		}
		i, causes = len(causes), append(causes, &cause{name: name})
		l.mu.causes[s] = causes
	}
	c := causes[i]
	if c.count++; due(c) {
		n, c.count, c.logged = c.count, 0, time.Now()
	}
	return n
}

// causeOf returns the SQLSTATE in err, or else the text of the innermost error. Unlike the whole text, these do not
// vary with the user, the database or the local port.
func causeOf(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		return causeOf(joined.Unwrap()[0])
	}
	if inner := errors.Unwrap(err); inner != nil {
		return causeOf(inner)
	}
	return err.Error()
}
