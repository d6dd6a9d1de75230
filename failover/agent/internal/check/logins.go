package check

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// peerLogins holds the results of the replication role's logins to another server.
type peerLogins struct {
	backend  *cluster.Backend
	attempts []loginAttempt
	libpq    error               // result of the login with libpq, which follows the successful attempts
	limits   datadir.Limits      // zero if they are unknown
	found    cluster.Observation // the server at the backend's replication address, if it has one
}

type loginAttempt struct {
	readiness.Login
	err     error
	reached bool       // the host has accepted the connection
	from    netip.Addr // this host's address for that connection; zero for a Unix socket
}

// tryPeer makes the logins with which the local server would follow b. pgproxy's driver goes first, because libpq's
// programs show no SQLSTATE. If only libpq fails, a second round tells whether the server was just full or stopping.
func (c *pass) tryPeer(ctx context.Context, b *cluster.Backend) (p peerLogins) {
	for range 2 {
		if p = c.tryDriver(ctx, b); p.attempts[len(p.attempts)-1].err != nil {
			break
		}
		if p.libpq = c.deps.Peers.Libpq(ctx, b); p.libpq == nil || errors.Is(p.libpq, context.DeadlineExceeded) {
			break
		}
	}
	return p
}

// tryDriver makes the logins until one fails. It makes one at a time, because the role may have a connection limit.
func (c *pass) tryDriver(ctx context.Context, b *cluster.Backend) peerLogins {
	p := peerLogins{backend: b}
	for _, l := range readiness.ReplicationLogins(c.replication.User) {
		attempt := loginAttempt{Login: l}
		conn, err := c.deps.Peers.Connect(ctx, b, l.Replication, attempt.watchDial)
		attempt.err = err
		if p.attempts = append(p.attempts, attempt); err != nil {
			break
		}
		if !l.Replication {
			p.limits, _ = local.QueryLimits(ctx, conn) // A result stays zero if its query fails.
			if c.deps.Peers.Address(b) != b.Address {
				p.found, _ = c.deps.Peers.Identify(ctx, conn.PgConn)
			}
		}
		query.Close(conn)
	}
	return p
}

// watchDial makes cfg record whether the host accepts the connection, which even a busy one does.
func (l *loginAttempt) watchDial(cfg *pgconn.Config) {
	dial, first := cfg.DialFunc, new(sync.Once) // pgconn may dial again in the background, to cancel a query.
	cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err == nil {
			first.Do(func() {
				if l.reached = true; network != "unix" {
					own, _ := netip.ParseAddrPort(conn.LocalAddr().String())
					l.from = own.Addr()
				}
			})
		}
		return conn, err
	}
}

// judgePeer turns the first failed login to another server into a defect.
func (c *pass) judgePeer(p peerLogins) {
	b, part := p.backend, partOfPeer(p.backend.Name)
	d := cluster.Defect{Blocks: cluster.CanFollow, Peer: b.Name}
	for _, attempt := range p.attempts {
		if attempt.err == nil {
			continue
		}
		pg, refused := query.PgError(attempt.err)
		_, badOptions := errors.AsType[*pgconn.ParseConfigError](attempt.err) // Config.Lacks reports them.
		switch {
		case badOptions, refused && c.roleAtFault[attempt.User], !attempt.reached && c.expectedUnreachable(b):
			continue
		case refused && isFullOrStarting(pg), attempt.reached && !refused && c.deps.State != nil && isUnreachable(attempt.err):
			c.result.undecided[part] = true
			continue
		case refused:
			d.Text = fmt.Sprintf("%s rejects the role %s from %s (%s): %s", b.Name, attempt.User, c.server.Name, attempt.Purpose(), pg.Message)
			d.Advice = refusalAdvice(pg, c.replication, b.Name, readiness.ReplicationLine(attempt.User, attempt.from))
		default:
			d.Text = fmt.Sprintf("%s cannot connect to %s (%s): %s", c.server.Name, b.Name, c.deps.Peers.Address(b), oneLine(errors.Unwrap(attempt.err)))
			d.Advice = attempt.connectAdvice(c.server.Name, b.Name)
		}
		delete(c.result.undecided, part)
		c.add(part, d)
		return
	}
	switch _, absent := errors.AsType[*local.NotStartedError](p.libpq); {
	case errors.Is(p.libpq, context.DeadlineExceeded), errors.Is(p.libpq, context.Canceled):
		c.result.undecided[part] = true
	case absent:
		c.add(part, cluster.Defect{Text: fmt.Sprintf("the login to %s cannot be tried with libpq: %v", b.Name, p.libpq)})
	case p.libpq != nil:
		d.Text = fmt.Sprintf("the WAL receiver of %s could not log in to %s: %s", c.server.Name, b.Name, oneLine(p.libpq))
		d.Advice = "check ~/.postgresql of " + c.ownerName() + ", the server's environment and agent.replication.options on " + c.server.Name
		c.add(part, d)
	}
	if !p.found.Ready {
		return
	}
	if probed := c.probed()[b.Name]; probed.Ready {
		if err := c.deps.Peers.Compare(b, p.found, probed); err != nil {
			d.Text, d.Advice = err.Error(), "correct the replication_address of "+b.Name+" in pgproxy.yaml"
			c.add(part, d)
		}
	}
}

// connectAdvice returns the advice for an attempt that has failed without an error of the server.
func (l loginAttempt) connectAdvice(from, to string) string {
	switch _, unresolved := errors.AsType[*net.DNSError](l.err); {
	case unresolved:
		return "add that name to /etc/hosts on " + from
	case exhaustion.NoPorts(l.err):
		return exhaustion.PortsAdvice(from)
	case !l.reached:
		return "let new connections from " + from + " pass the firewall, and check listen_addresses on " + to
	}
	return "check the TLS files of both hosts, and the server log of " + to
}

// expectedUnreachable reports whether b need not accept a connection. Only one host of a DRBD disk runs a server, and
// the health checks of a running member report a server that they do not reach. They keep their connection, so they
// miss a firewall that blocks only new ones.
func (c *pass) expectedUnreachable(b *cluster.Backend) bool {
	if c.deps.Observations == nil {
		return b.Storage != ""
	}
	return !c.deps.Observations()[b.Name].Ready
}

// isFullOrStarting reports whether a refused login may succeed a little later. The connection limit of one of pgproxy's
// own roles does not count. It has the SQLSTATE of a full server, and is recognized by the routine.
func isFullOrStarting(pg *pgconn.PgError) bool {
	return query.IsTransient(pg.Code) && pg.Routine != "InitializeSessionUserId" || pg.Code == pgerrcode.OutOfMemory
}

// refusalAdvice returns the advice for a login that the server on host has refused. lines would admit it.
func refusalAdvice(pg *pgconn.PgError, role readiness.Role, host string, lines ...string) string {
	switch {
	case pg.Code == pgerrcode.InvalidPassword:
		return role.FixPassword()
	case pg.Code == pgerrcode.TooManyConnections:
		return role.RaiseLimit()
	case pg.Code == pgerrcode.InvalidAuthorizationSpecification && len(lines) > 0:
		return admitAdvice(host, lines...)
	}
	return "see the server log of " + host
}

func admitAdvice(host string, lines ...string) string {
	return "restore pgproxy's lines in pg_hba.conf, or " + readiness.Run(host, readiness.AddLines(lines...))
}

// judgeMonitor judges the monitor role's login to the local server. The members use no server that refuses it.
func (c *pass) judgeMonitor(err error) {
	switch pg, refused := query.PgError(err); {
	case err == nil, refused && c.roleAtFault[c.monitor.User]:
	case !refused || isFullOrStarting(pg): // The health checks report the other errors.
		c.result.undecided[partMonitor] = true
	default:
		var lines []string
		for _, from := range c.memberAddresses() {
			lines = append(lines, readiness.MemberLine(from))
		}
		c.add(partMonitor, cluster.Defect{
			Blocks: cluster.CanStart | cluster.CanLead, Text: "the server refuses the monitor role: " + pg.Message,
			Advice: refusalAdvice(pg, c.monitor, c.server.Name, lines...),
		})
	}
}

// memberAddresses returns the IP addresses of the hosts that have a member and a server.
func (c *pass) memberAddresses() (all []netip.Addr) {
	for _, b := range c.backends {
		if ip, known := ipOf(b.Address); known && b.Agent != "" && !slices.Contains(all, ip) {
			all = append(all, ip)
		}
	}
	return all
}

// judgeOwnLogin judges the failure of the agent's login. Its kept connection hides that until the server or pgproxy restarts.
func (c *pass) judgeOwnLogin(err error) {
	pg, refused := query.PgError(err)
	d := cluster.Defect{Blocks: cluster.AllAbilities, Text: "the agent cannot log in to its server: " + oneLine(err), Advice: "see the server log of " + c.server.Name}
	switch {
	case errors.Is(err, pgwire.ErrCannotFork):
		d.Advice = "raise the limit on the server's processes, such as TasksMax of its unit, or free memory"
	case errors.Is(err, syscall.ENOENT), errors.Is(err, syscall.EACCES), errors.Is(err, syscall.ECONNREFUSED):
		d.Advice = "restore the socket's directory, and then restart the server, after a switchover if it is the primary: " +
			readiness.Run(c.server.Name, "sudo pgproxy server stop && sudo pgproxy server start")
	case !refused || isFullOrStarting(pg):
		c.result.undecided[partLogin] = true
		return
	default:
		d.Text = "the agent cannot log in to its server: " + pg.Message
		own, known := c.ownAttempt()
		byRule := pgerrcode.IsInvalidAuthorizationSpecification(pg.Code) && pg.Routine != "InitializeSessionUserId"
		if known && byRule && !own.From.IsValid() {
			d.Advice = admitAdvice(c.server.Name, readiness.SocketLine(own.User))
		}
	}
	c.add(partLogin, d)
}

// ownAttempt describes the agent's login. It returns false if the login's address is unknown.
func (c *pass) ownAttempt() (readiness.Attempt, bool) {
	cfg, err := c.deps.Server.ConnConfig()
	if err != nil {
		return readiness.Attempt{}, false
	}
	own := readiness.Attempt{Login: readiness.Login{User: cfg.User, Database: cfg.Database}, NoPassword: cfg.Password == ""}
	own.From, err = netip.ParseAddr(cfg.Host)
	return own, err == nil || strings.HasPrefix(cfg.Host, "/")
}

// hostsOf returns the hosts of the addresses that are not Unix sockets.
func hostsOf(addresses ...string) (hosts []string) {
	for _, address := range addresses {
		if at, err := pgaddr.Parse(address); err == nil && !strings.HasPrefix(at.Host, "/") {
			hosts = append(hosts, at.Host)
		}
	}
	return hosts
}

// ipOf returns the IP address in a server's address. It returns false for a host name or a Unix socket.
func ipOf(address string) (netip.Addr, bool) {
	at, err := netip.ParseAddrPort(address)
	return at.Addr(), err == nil
}

func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

// isUnreachable reports whether err means that the server was not reached or closed the connection. It
// returns false for a TLS alert from the server.
func isUnreachable(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op != "remote error" || pgconn.Timeout(err) || errors.Is(err, context.Canceled) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
