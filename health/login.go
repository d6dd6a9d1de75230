package health

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/pgprobe"
)

const (
	// loginTimeout is for how long a login may wait for an answer. It is no timeout of a
	// probe: a server that answers later is slow.
	loginTimeout = 10 * time.Second
	// loginAlone is for how long a prober waits to be asked to log in. Then it logs in by itself
	// every loginAge: there is no leader, or one with an older program that does not ask.
	loginRequestTimeout   = time.Minute
	unrequestedLoginEvery = 10 * time.Second
)

// login is an attempt to log in, and to read the facts by that.
type login struct {
	began time.Time
	done  chan struct{} // closed when the fields below are set
	info  *serverInfo
	err   error
}

// maxLogins bounds the logins that wait for an answer at once.
const maxLogins = 3

// login logs in and waits for the answer. The login goes on when ctx ends. If another one is under way it
// waits for that instead. alone: no kept connection answers, so only a new login would tell that the server
// is back, and there may be up to maxLogins.
func (p *prober) login(ctx context.Context, last *serverInfo, noConnection bool) (*serverInfo, error) {
	p.mu.Lock()
	l := p.mu.login
	if l == nil || noConnection && p.mu.logins < maxLogins {
		l = &login{began: time.Now(), done: make(chan struct{})}
		p.mu.login, p.mu.loggedIn = l, l.began
		p.mu.logins++
		p.queries.Go(func() { p.runLogin(p.base, l, last) })
	}
	p.mu.Unlock()
	select {
	case <-l.done:
		return l.info, l.err
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		p.noteLateLogin(l)
		return nil, errNoLogin
	}
}

// noteLateLogin notes that a login waits longer than it should. p.mu must be held.
func (p *prober) noteLateLogin(l *login) {
	if p.mu.noLogin.IsZero() && l.began.After(p.mu.loginAnswered) {
		p.mu.noLogin = l.began
	}
}

// errNoLogin tells of a server that has not answered a login in time.
var errNoLogin = errors.New("no new server process answers")

// logIn makes a connection for the probes to come.
func (p *prober) runLogin(ctx context.Context, l *login, last *serverInfo) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer close(l.done)
	pg, raw, err := connect(ctx, p.conn, p.target.Name, p.cfg.Load().Timeout)
	l.err = err
	if err == nil {
		c := pgprobe.Keep(pg, raw, p.request)
		if l.info, l.err = queryServerInfo(ctx, c, prepareInfoSQL+executeInfoSQL, last); l.err == nil || ctx.Err() != nil {
			p.retain(c)
		} else {
			c.Close()
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.logins--; p.mu.login == l {
		p.mu.login = nil
	}
	switch {
	case err == nil || isServerResponse(err):
		p.mu.loginAnswered, p.mu.noLogin = time.Now(), time.Time{}
		p.mu.answered = p.mu.loginAnswered
		if !serverFull(err) && !startingOrStopping(err) { // else it has not looked at who comes
			p.mu.loginRefused = loginRefused(err)
		}
	case refused(err) || unreached(err) || errors.Is(err, errSkipped):
		p.mu.noLogin = time.Time{} // it is not that only old sessions are answered
	default:
		p.noteLateLogin(l)
	}
}

// loginDue reports whether it is time to log in without having been asked to.
func (p *prober) loginDue() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	alone := p.mu.loginRefused != "" || time.Since(p.mu.loginRequestedAt) >= loginRequestTimeout // who is refused finds out itself when that is over
	return !p.mu.noLogin.IsZero() || alone && time.Since(p.mu.loggedIn) >= unrequestedLoginEvery
}

func (p *prober) loginRefused() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.loginRefused
}

// loginRefused returns what a server says that is up and does not let the role of the probes in: a wrong password, no line of
// pg_hba.conf, a CONNECTION LIMIT, a library that is not there. "" it is something else.
func loginRefused(err error) string {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || serverFull(err) || pgerrcode.IsOperatorIntervention(e.Code) {
		return ""
	}
	return fmt.Sprintf("%s (SQLSTATE %s)", e.Message, e.Code)
}

// full reports whether a server has no room for another session. It serves those that it
// has. A role and a database have limits of their own, which their routines check.
func serverFull(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == pgerrcode.TooManyConnections && e.Routine != "InitializeSessionUserId" && e.Routine != "CheckMyDatabase"
}
