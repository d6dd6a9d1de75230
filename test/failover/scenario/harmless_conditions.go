package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

const (
	fewDescriptors = 512 // the limit on open files of a member that is short of them
	scrapers       = 250 // connections to its status port
	spareClients   = 10  // clients that it can still admit

	narrowLink = 10_000  // kilobits per second
	bulkRows   = 130_000 // Their WAL needs about 25 s to reach both standbys on that link.

	diskStall, diskWorks = time.Second, 250 * time.Millisecond
	// dnsDelay is just below the timeout of a resolver.
	dnsDelay = 4 * time.Second
)

// bulkQuery returns the rows of a large table.
var bulkQuery = fmt.Sprintf("SELECT n, repeat('x', 100) AS padding FROM generate_series(1, %d) n", bulkRows)

// begin starts the round's condition and verifies its effect. The caller must run the repair, even after an error.
func (r *harmlessRound) begin(ctx context.Context) (repair, error) {
	hosts := r.Hosts
	if r.condition.Host != partial.All {
		hosts = []*rig.Host{r.hosts[r.condition.Host]}
	}
	switch r.condition.Part {
	case partial.Descriptors:
		if r.condition.How == partial.Exhausted {
			return exhaustDescriptors(ctx, hosts[0])
		}
		return r.crowdMember(ctx, hosts[0])
	case partial.Memory: // see limitMemory
		return func(context.Context) error { return nil }, nil
	case partial.Connections:
		return r.limitConnections(ctx)
	case partial.Maintenance:
		return r.maintainOverNarrowLink(), nil
	case partial.BulkLoad:
		return r.openBulkLoad(ctx)
	case partial.Disk:
		return repeat(ctx, diskWorks, func(ctx context.Context) error { return r.stallDisks(ctx, hosts) }), nil
	case partial.DNS:
		return r.delayNames(ctx)
	}
	panic("BUG: a harmless condition has no implementation")
}

// exhaustDescriptors leaves a member its open descriptors, but lets it open no other.
func exhaustDescriptors(ctx context.Context, h *rig.Host) (repair, error) {
	undo := func(ctx context.Context) error { return h.LimitDescriptors(ctx, 0) }
	if err := h.LimitDescriptors(ctx, 3); err != nil {
		return undo, err
	}
	asking, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := h.PCP(asking, "nodes"); err == nil {
		return undo, errors.New("the member still accepts connections")
	}
	return undo, nil
}

// crowdMember lowers a member's limit on open files. Idle clients then take nearly all descriptors that it grants them, and
// a monitoring tool keeps more connections to its status port than the rest would allow.
func (r *harmlessRound) crowdMember(ctx context.Context, h *rig.Host) (repair, error) {
	var clients []*pgx.Conn
	var sockets []net.Conn
	stopScraping := func(context.Context) error { return nil }
	undo := func(ctx context.Context) error {
		err := stopScraping(ctx)
		for _, c := range clients {
			ledger.HangUp(c)
		}
		for _, s := range sockets {
			s.Close()
		}
		return errors.Join(err, h.LimitDescriptors(ctx, 0))
	}
	err := h.LimitDescriptors(ctx, fewDescriptors)
	for err == nil && len(clients) < fewDescriptors {
		var c *pgx.Conn
		if c, err = pgx.ConnectConfig(ctx, r.ClientConfig(h.IP, rig.ProxyPort, attemptTimeout)); err == nil {
			clients = append(clients, c)
		}
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != pgerrcode.TooManyConnections || len(clients) < fewDescriptors/2 {
		return undo, fmt.Errorf("client %d has got %q, want SQLSTATE 53300 near the limit", len(clients)+1, fmt.Sprint(err))
	}
	for _, c := range clients[:spareClients] {
		ledger.HangUp(c)
	}
	for range scrapers {
		s, err := r.Client.DialContext(ctx, "tcp", h.StatusAddress())
		if err != nil {
			return undo, err
		}
		sockets = append(sockets, s)
	}
	stopScraping = repeat(ctx, 3*time.Second, func(context.Context) error {
		for _, s := range sockets {
			_, _ = io.WriteString(s, "GET /healthz HTTP/1.1\r\nHost: member\r\n\r\n") // the member may close the connection
		}
		return nil
	})
	return undo, nil
}

// limitMemory restarts a member with less memory than its heap needs, so that Go's collector runs all the time. A hard
// limit would end the process, which is a real fault.
func (r *harmlessRound) limitMemory(ctx context.Context) error {
	if err := r.awaitHealthy(ctx); err != nil {
		return err
	}
	h := r.hosts[r.condition.Host]
	h.Env = append(h.Env, "GOMEMLIMIT=4MiB")
	if err := h.StopMember(ctx); err != nil {
		return err
	}
	return h.StartMember()
}

// rateLimit resembles "ufw limit" on the members' port. It rejects an address as long as that makes more than six attempts
// in 30 s, and counts the rejected attempts too.
const rateLimit = `add table inet limited
add set inet limited hasty { type ipv4_addr; flags dynamic, timeout; timeout 5s; }
add chain inet limited new
add rule inet limited new meter attempts { ip saddr limit rate over 12/minute burst 6 packets } update @hasty { ip saddr }
add rule inet limited new ip saddr @hasty reject
add chain inet limited in { type filter hook input priority 0; }
add rule inet limited in iif != lo tcp dport ` + partial.MembersPort + ` tcp flags & (syn | ack) == syn jump new
`

// limitConnections installs rateLimit on all hosts, and verifies that the client host runs into it.
func (r *harmlessRound) limitConnections(ctx context.Context) (repair, error) {
	undo := func(ctx context.Context) error {
		return each(r.Hosts, func(h *rig.Host) error { return shellOn(ctx, h, "nft delete table inet limited", "") })
	}
	return undo, each(r.Hosts, func(h *rig.Host) error {
		if err := shellOn(ctx, h, "nft -f -", rateLimit); err != nil {
			return err
		}
		for range 10 {
			conn, err := r.Client.DialContext(ctx, "tcp", h.MemberAddress())
			if err != nil {
				return nil //nolint:nilerr // the limit is in effect
			}
			conn.Close()
		}
		return fmt.Errorf("%s admits ten connections at once", h.Name)
	})
}

// maintainOverNarrowLink sets r.writeWAL to a function that lets autovacuum process a new table, while the primary's host has
// little bandwidth.
func (r *harmlessRound) maintainOverNarrowLink() repair {
	h, tables := r.Primary, 0
	widen := func(context.Context) error { return h.Net.Throttle(100 * narrowLink) }
	holds := func(ctx context.Context, what, query string) error {
		return await.Poll(ctx, what, func(ctx context.Context) error {
			value, err := h.Query(ctx, query)
			return cmp.Or(err, await.Equal(value, "t"))
		}, await.Every(lightPace), await.Limit(waitTimeout))
	}
	r.writeWAL = func(ctx context.Context) error {
		tables++
		table := fmt.Sprint("maintained", tables)
		// After the checkpoint, vacuum writes each page to the WAL.
		err := errors.Join(widen(ctx), h.Exec(ctx, "CREATE TABLE "+table+" WITH (autovacuum_enabled = off) AS "+bulkQuery), h.Exec(ctx, "CHECKPOINT"))
		if err != nil {
			return err
		}
		return errors.Join(
			holds(ctx, "the standbys have the table", "SELECT min(flush_lsn) >= pg_current_wal_flush_lsn() FROM pg_stat_replication"),
			h.Exec(ctx, "ALTER TABLE "+table+" RESET (autovacuum_enabled)"),
			h.Net.Throttle(narrowLink),
			holds(ctx, "autovacuum has analyzed the table", "SELECT pg_stat_get_last_autoanalyze_time('"+table+"'::regclass) IS NOT NULL"),
		)
	}
	return widen
}

// openBulkLoad loads a table in a transaction that stays open. It sets r.writeWAL to a function that commits one row elsewhere
// and then loads another, whose WAL PostgreSQL does not flush.
func (r *harmlessRound) openBulkLoad(ctx context.Context) (repair, error) {
	direct := connectWith(func() *pgx.ConnConfig { return r.ClientConfig(r.Primary.IP, rig.ServerPort, attemptTimeout) })
	conn, err := direct(ctx)
	undo := func(context.Context) error { ledger.HangUp(conn); return nil }
	if err != nil {
		return undo, err
	}
	r.writeWAL = func(ctx context.Context) error {
		const insert = "INSERT INTO loaded VALUES (0)"
		committed := direct.Exec(ctx, insert)
		_, err := conn.Exec(ctx, insert)
		return errors.Join(committed, err)
	}
	_, err = conn.Exec(ctx, "BEGIN; CREATE TABLE loaded (n int, padding text); COMMIT; BEGIN; INSERT INTO loaded "+bulkQuery)
	return undo, err
}

// stallDisks blocks the writes of the hosts' servers and members for diskStall.
func (r *harmlessRound) stallDisks(ctx context.Context, hosts []*rig.Host) (err error) {
	r.disks.Lock()
	defer r.disks.Unlock()
	for _, h := range hosts {
		thaw, stallErr := h.Disks.Data.Stall(longestStall)
		if stallErr != nil {
			return stallErr
		}
		defer func() { err = errors.Join(err, thaw()) }()
	}
	sleep.For(ctx, diskStall)
	return nil
}

// delayNames slows the name server down, and waits for a query.
func (r *harmlessRound) delayNames(ctx context.Context) (repair, error) {
	r.Names.SetDelay(dnsDelay)
	undo := func(context.Context) error { r.Names.SetDelay(0); return nil }
	return undo, await.Poll(ctx, "a host asks the name server", func(context.Context) error {
		return await.Equal(r.Names.Delayed() > 0, true)
	}, await.Limit(injectTimeout))
}
