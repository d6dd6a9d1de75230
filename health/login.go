package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/dialfault"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

const (
	// loginTimeout is how long a login may wait for the server. It is independent of the probe timeout, so
	// that a slow server can still complete the login.
	loginTimeout = 10 * time.Second
	// The leader asks one member after the other to test a new login, at intervals of unrequestedLoginEvery.
	// If a prober's turn has not come for two such rounds, and at least for loginRequestTimeout, it assumes
	// that there is no leader. It then logs in once per round on its own.
	// Either way, the rate of logins on a server does not depend on the number of members.
	loginRequestTimeout   = time.Minute
	unrequestedLoginEvery = 10 * time.Second
)

// login is one attempt to open a new session and run the probe query on it.
type login struct {
	began time.Time
	done  chan struct{} // closed when the fields below are set
	info  *serverInfo
	err   error
}

// maxLogins limits the concurrent login attempts to one backend.
const maxLogins = 3

// login opens a new session, runs the probe query on it and waits for the result. If ctx ends, it returns
// errNoLogin and the login continues in the background.
//
// If a login is already in progress, it normally waits for that one instead. noConnection means that the
// prober has no working connection. Only a new login can then detect that the server is back, so up to
// maxLogins may run concurrently.
func (p *prober) login(ctx context.Context, last *serverInfo, noConnection bool) (*serverInfo, error) {
	l := p.beginLogin(last, noConnection)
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

// beginLogin is like login, but returns the login without waiting for it.
func (p *prober) beginLogin(last *serverInfo, noConnection bool) *login {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.login
	if l == nil || noConnection && p.mu.logins < maxLogins {
		l = &login{began: time.Now(), done: make(chan struct{})}
		p.mu.login, p.mu.loggedIn = l, l.began
		p.mu.logins++
		p.queries.Go(func() { p.runLogin(p.base, l, last, noConnection) })
	}
	return l
}

// noteConnect records what has blocked a new connection that was attempted at the given time, or "" if nothing has.
func (p *prober) noteConnect(blocked cluster.Traffic, began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if blocked == "" {
		p.mu.blockage.End(time.Now())
	} else {
		p.mu.blockage.Failed(blocked, began)
	}
}

// noteReconnect records a login at peer if the retained connection no longer reaches the server's host.
func (p *prober) noteReconnect(peer net.Addr) {
	tcp, isTCP := peer.(*net.TCPAddr)
	if old := p.retained.Load(); isTCP && old != nil && old.Unacknowledged() >= p.cfg.Load().Timeout {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.reconnected, p.mu.peer = time.Now(), tcp.AddrPort()
	}
}

// blocked reports whether new connections fail although the retained one works.
func (p *prober) blocked() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.blockage.Failing()
}

// noteLateLogin records that login l is overdue, unless an overdue login is already recorded or a login has
// received a response since l began. The caller holds p.mu.
func (p *prober) noteLateLogin(l *login) {
	if p.mu.noLogin.IsZero() && l.began.After(p.mu.loginAnswered) {
		p.mu.noLogin = l.began
	}
}

// errNoLogin means that the server did not respond to a login in time.
var errNoLogin = errors.New("the server did not respond to a new login in time")

// runLogin performs login l, and retains the new connection for later probes.
func (p *prober) runLogin(ctx context.Context, l *login, last *serverInfo, noConnection bool) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer close(l.done)
	// The dial must fail before the probe's own timeout. A silent host would otherwise look like an unanswered login.
	pg, raw, err := p.connector.connect(ctx, p.connConfig, p.target.Name, p.cfg.Load().Timeout*9/10)
	if l.err = err; !noConnection {
		p.noteConnect(dialfault.Of(err), l.began)
	}
	if err == nil {
		p.noteReconnect(raw.RemoteAddr())
		c := pgprobe.Keep(pg, raw, p.request)
		if l.info, l.err = p.firstQuery(ctx, c, last); l.err == nil || ctx.Err() != nil {
			p.retain(c)
		} else {
			c.Close()
		}
	}
	if startingOrStopping(err) {
		p.leaveRefusingServer(ctx)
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
		// Record whether the server rejects the monitor role. A server that is full, starting or stopping
		// says nothing about that.
		if !serverFull(err) && !startingOrStopping(err) {
			p.mu.loginRefused = loginRefused(err)
		}
	case refused(err) || unreached(err) || errors.Is(err, errSkipped):
		// The login did not hang: no connection was established. Clear noLogin, which marks a server that
		// accepts connections and then does not respond.
		p.mu.noLogin = time.Time{}
	default:
		p.noteLateLogin(l)
	}
}

// loginDue reports whether the next probe should log in even if no caller has requested that. This is the
// case while a login is overdue or blocked, or the address is expected to move. It is also the case periodically if the
// server rejects the monitor role or if the leader's requests have stopped.
func (p *prober) loginDue() bool {
	round := unrequestedLoginEvery * time.Duration(max(p.members(), 1))
	p.mu.Lock()
	defer p.mu.Unlock()
	since := time.Since(p.mu.loggedIn)
	// A member whose login was refused keeps trying, to notice when the server accepts it again.
	return !p.mu.noLogin.IsZero() || p.mu.blockage.Failing() || time.Now().Before(p.mu.movesUntil) || p.mu.loginRefused != "" && since >= unrequestedLoginEvery ||
		time.Since(p.mu.loginRequestedAt) >= max(loginRequestTimeout, 2*round) && since >= round
}

func (p *prober) loginRefused() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.loginRefused
}

// loginRefused returns the server's message if err shows that a running server rejects the monitor role, and
// "" otherwise. Typical causes are a wrong password, a missing pg_hba.conf entry, a CONNECTION LIMIT or a
// missing preload library.
func loginRefused(err error) string {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || serverFull(err) || pgerrcode.IsOperatorIntervention(e.Code) {
		return ""
	}
	return fmt.Sprintf("%s (SQLSTATE %s)", e.Message, e.Code)
}

// serverFull reports whether err shows that the server has no free connection slot. Existing sessions still
// work then. Exceeding the connection limit of a role or database has the same SQLSTATE but does not count.
// It is recognized by the name of the server routine that raised the error.
func serverFull(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == pgerrcode.TooManyConnections && e.Routine != "InitializeSessionUserId" && e.Routine != "CheckMyDatabase"
}
