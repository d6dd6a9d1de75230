package failover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// The manual promises these times for a broken link between two sites.
	turnAwayTime = 15 * time.Second
	resumeTime   = 10 * time.Second
	// longBreak ends just after a retransmission of TCP, whose next one follows about 30 s later.
	longBreak    = 35 * time.Second
	siteReadPort = rig.ProxyPort - 1
)

// testBrokenLink breaks the link between east and west, while the witness and the clients reach both.
func (s *spread) testBrokenLink() {
	primary, ctx := s.staysAtEast("the previous step"), s.t.Context()
	for _, h := range s.Servers() {
		s.edit(h, `(?m)^listen: \{`, fmt.Sprintf(`listen: {read_only: "*:%d", `, siteReadPort))
		s.order(h, "reload")
	}
	westFirst := s.ClientConfig(s.west.VIP, rig.ProxyPort, sitePatience)
	westFirst.Fallbacks = []*pgconn.FallbackConfig{{Host: s.east.VIP, Port: rig.ProxyPort}}
	connect := func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, westFirst) }
	w := s.write(connect, 50*time.Millisecond)
	w.SetTimeout(sitePatience)
	open, err := connect(ctx)
	s.must(err)
	defer ledger.HangUp(open)
	s.must(open.PgConn().Exec(ctx, "BEGIN; CREATE TABLE never_committed ()").Close())

	for _, a := range s.east.Hosts {
		for _, b := range s.west.Hosts {
			s.must(a.Net.CutFrom(b.Net, netlab.Both))
		}
	}
	began := time.Now()
	committed := make(chan error, 1)
	go func() { committed <- open.PgConn().Exec(ctx, "COMMIT").Close() }()
	await.True(s.t, "west refuses connections", func() bool {
		conn, err := s.Client.DialContext(ctx, "tcp", net.JoinHostPort(s.west.VIP, strconv.Itoa(rig.ProxyPort)))
		if err == nil {
			conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	}, await.Limit(turnAwayTime), await.Every(200*time.Millisecond))
	s.interrupted(w, began, turnAwayTime)
	err = <-committed
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "08007" {
		s.t.Errorf("the commit during the break: %v, want SQLSTATE 08007", err)
	}

	s.until("west has served reads throughout the break", func(ctx context.Context) error {
		conn, err := pgx.ConnectConfig(ctx, s.ClientConfig(s.west.VIP, siteReadPort, 5*time.Second))
		if err == nil {
			defer ledger.HangUp(conn)
			err = conn.PgConn().Exec(ctx, "SELECT count(*) FROM rows").Close()
		}
		if err != nil {
			return await.Stop(err)
		}
		return await.Equal(time.Since(began) > longBreak, true)
	})
	holders, err := s.HoldersOf(s.west.VIP)
	s.must(err)

	lsn, err := primary.Query(ctx, "SELECT pg_current_wal_flush_lsn()")
	s.must(err)
	for _, h := range s.west.Hosts {
		s.must(h.Net.Heal())
	}
	await.Until(s.t, "all standbys confirm WAL", func(ctx context.Context) error {
		n, err := primary.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE flush_lsn >= '"+lsn+"'")
		return errors.Join(err, await.Equal(n, "3"))
	}, await.Limit(resumeTime), await.Every(200*time.Millisecond))
	s.staysAtEast("a broken link")
	finish(w, s.write(s.from(s.west.Hosts[0], s.west.VIP), 50*time.Millisecond))
	if kept, err := holders[0].Holds(); !kept {
		s.t.Errorf("the return of the link has moved %s (%v), want it to stay on %s", s.west.VIP, err, holders[0].Name)
	}
	if n, err := primary.Query(ctx, "SELECT count(*) FROM pg_class WHERE relname = 'never_committed'"); n != "0" {
		s.t.Errorf("the commit during the break has left %q tables (%v), want 0", n, err)
	}
}
