package orphans

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const sweepInterval = 2 * time.Second

// Keeper holds the members' claims. The zero value is ready to use, and is safe for concurrent use.
type Keeper struct {
	mu struct {
		sync.Mutex
		byProcess map[string]owner
	}
}

// owner is a pgproxy process with its sessions.
type owner struct {
	member string
	heard  time.Time
	logins map[uint32]login // by process ID
}

// login is the period in which a claimed server process has started.
type login struct{ earliest, latest time.Time }

// Claim records the sessions of another member.
func (k *Keeper) Claim(q claim.Request) (response claim.Response) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.byProcess == nil {
		k.mu.byProcess = make(map[string]owner)
	}
	o := owner{member: q.Member, heard: time.Now(), logins: k.mu.byProcess[q.Process].logins}
	if o.logins == nil {
		o.logins = make(map[uint32]login)
	}
	for _, s := range q.Sessions {
		if exited(s.PID) {
			delete(o.logins, s.PID)
			response.Ended = append(response.Ended, s.PID)
			continue
		}
		// The process starts before the login ends, the request takes time, and the hosts' clocks drift.
		at, drift := o.heard.Add(-s.Age), time.Second+s.Age/1000
		o.logins[s.PID] = login{at.Add(-time.Minute - drift), at.Add(drift)}
	}
	k.mu.byProcess[q.Process] = o
	return response
}

func exited(pid uint32) bool { return errors.Is(syscall.Kill(int(pid), 0), syscall.ESRCH) }

// Run ends orphaned sessions through conn until ctx ends.
func (k *Keeper) Run(ctx context.Context, conn query.Conn, log *slog.Logger) {
	var failures logthrottle.Throttle
	for sleep.For(ctx, sweepInterval) {
		for _, o := range k.silent(time.Now()) {
			if n, err := o.endDead(ctx, conn); n > 0 {
				log.Warn("ended the sessions of a member that no longer responds", "of", o.member, "sessions", n)
			} else if err != nil && ctx.Err() == nil && failures.Count("") > 0 {
				log.Warn("could not end the sessions of a member that no longer responds", "of", o.member, "err", err)
			}
		}
	}
}

// silent returns copies of the owners that have sent no claim for timing.Orphaned. It forgets those without sessions.
func (k *Keeper) silent(now time.Time) (all []owner) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for process, o := range k.mu.byProcess {
		if now.Sub(o.heard) < timing.Orphaned {
			continue
		}
		maps.DeleteFunc(o.logins, func(pid uint32, _ login) bool { return exited(pid) })
		if len(o.logins) == 0 {
			delete(k.mu.byProcess, process)
			continue
		}
		o.logins = maps.Clone(o.logins)
		all = append(all, o)
	}
	return all
}

// sessionsSQL returns the FROM and WHERE clauses that select o's sessions, unless they wait for a synchronous standby.
func (o owner) sessionsSQL() string {
	var values []string
	for pid, l := range o.logins {
		values = append(values, fmt.Sprintf("(%d, %d, %d)", pid, l.earliest.UnixMilli(), l.latest.UnixMilli()))
	}
	return ` FROM pg_stat_activity a JOIN (VALUES ` + strings.Join(values, ", ") + `) c (pid, earliest, latest) USING (pid)
		WHERE extract(epoch FROM backend_start) * 1000 BETWEEN earliest AND latest
		AND client_addr IS NOT NULL AND wait_event IS DISTINCT FROM 'SyncRep'`
}

// connectionsSQL selects the ends of each session's connection, and whether a later connection has the same ones, as it may
// after a reboot of the peer.
const connectionsSQL = `SELECT pid, host(client_addr), client_port, current_setting('port'),
	(client_addr, client_port, backend_start) NOT IN (SELECT client_addr, client_port, max(backend_start) FROM pg_stat_activity
		WHERE client_addr IS NOT NULL AND backend_type IN ('client backend', 'walsender') GROUP BY 1, 2)`

// endDead ends those sessions of o whose connections are dead, and returns their number.
func (o owner) endDead(ctx context.Context, conn query.Conn) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*sweepInterval)
	defer cancel()
	rows, err := query.Rows(ctx, conn, connectionsSQL+o.sessionsSQL())
	if len(rows) == 0 {
		return 0, err
	}
	open, err := readSockets(rows[0][0], rows[0][3])
	if err != nil {
		return 0, err
	}
	var dead []string
	for _, row := range rows {
		peer, err := netip.ParseAddrPort(net.JoinHostPort(row[1], row[2]))
		if err != nil {
			return 0, fmt.Errorf("read the client address of process %s: %w", row[0], err)
		}
		if row[4] == "t" || open.dead(peer) {
			dead = append(dead, row[0])
		}
	}
	if len(dead) == 0 {
		return 0, nil
	}
	rows, err = query.Rows(ctx, conn, "SELECT pg_terminate_backend(pid)"+o.sessionsSQL()+" AND pid IN ("+strings.Join(dead, ", ")+")")
	return len(rows), err
}
