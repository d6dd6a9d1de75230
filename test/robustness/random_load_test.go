package robustness

import (
	"bufio"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var (
	loadTime = flag.Duration("load", 20*time.Second, "how long TestRandomLoad runs")
	loadSeed = flag.Uint64("load-seed", 1, "seed for the clients of TestRandomLoad")
)

// An act is one request of a client, together with the way in which the client misbehaves.
type act struct {
	request []byte
	batches int           // number of ReadyForQuery messages expected
	piece   int           // size of each write, in bytes
	stall   time.Duration // delay before the client starts reading
	leaves  int           // if positive, the client disconnects after writing at most this many bytes
	resets  bool          // disconnect with a TCP RST
}

// drawAct returns a random act: a small query, a flood of queries, a large statement, a large result or a
// transaction. The client may stall or disconnect.
func drawAct(r *rand.Rand) act {
	a := act{batches: 1, piece: 1 << 20, stall: time.Duration(r.IntN(1000)) * time.Millisecond}
	rows := func(n, size int) string {
		return fmt.Sprintf("SELECT i, %d, repeat('x', %d) FROM generate_series(1, %d) i", r.Int32(), size, n)
	}
	switch r.IntN(8) {
	case 0:
		a.batches = 1 + r.IntN(400)
		for range a.batches {
			a.request = pgwire.AppendQuery(a.request, rows(1, r.IntN(6000)))
		}
	case 1:
		a.request = pgwire.AppendQuery(nil, rows(r.IntN(3000), r.IntN(3000)))
	case 2:
		a.request = pgwire.AppendQuery(nil, "COPY ("+rows(r.IntN(3000), r.IntN(300))+") TO STDOUT")
	case 3:
		a.request = pgwire.AppendQuery(nil, "SELECT md5('"+strings.Repeat("y", r.IntN(200_000))+"')")
	case 4:
		a.batches = 4
		for _, sql := range []string{"BEGIN", fmt.Sprintf("INSERT INTO t VALUES (%d)", r.Int32()), "SELECT n FROM t", "ROLLBACK"} {
			a.request = pgwire.AppendQuery(a.request, sql)
		}
	default:
		a.request, a.piece = pgwire.AppendQuery(nil, rows(1+r.IntN(3), r.IntN(5000))), 1+r.IntN(100)
	}
	if r.IntN(10) == 0 {
		a.leaves, a.resets = 1+r.IntN(2*len(a.request)), r.IntN(2) == 0
	}
	return a
}

// An actor is one client's connection to a proxy or to the server. It reconnects after an act that
// disconnects.
type actor struct {
	dsn  string
	conn *net.TCPConn
	in   *bufio.Reader
}

func (c *actor) connect(ctx context.Context) error {
	conn, err := pgconn.Connect(ctx, c.dsn)
	if err != nil {
		return err
	}
	if err := conn.SyncConn(ctx); err != nil {
		return err
	}
	h, err := conn.Hijack()
	if err == nil {
		c.conn, c.in = h.Conn.(*net.TCPConn), bufio.NewReader(h.Conn)
	}
	return err
}

func (c *actor) leave() {
	if c.conn != nil {
		_ = c.conn.Close()
		c.conn = nil
	}
}

// play performs a and returns the checksum of the response, or 0 if the act disconnects.
func (c *actor) play(ctx context.Context, a act) (sum uint32, err error) {
	if c.conn == nil {
		if err := c.connect(ctx); err != nil {
			return 0, err
		}
	}
	conn := c.conn
	if err := conn.SetDeadline(time.Now().Add(hangTimeout)); err != nil {
		return 0, err
	}
	if a.leaves > 0 {
		defer c.leave()
		_, err := conn.Write(a.request[:min(a.leaves, len(a.request))])
		if err == nil && a.leaves >= len(a.request) {
			_, err = c.in.ReadByte()
		}
		if err == nil && a.resets {
			err = conn.SetLinger(0)
		}
		return 0, err
	}
	var writing errgroup.Group
	writing.Go(func() (err error) {
		for rest := a.request; len(rest) > 0 && err == nil; rest = rest[min(a.piece, len(rest)):] {
			_, err = conn.Write(rest[:min(a.piece, len(rest))])
		}
		return err
	})
	<-time.After(a.stall)
	answer := crc32.NewIEEE()
	for in := io.TeeReader(c.in, answer); a.batches > 0; {
		var header [pgwire.HeaderLen]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return 0, err
		}
		if _, err := io.CopyN(io.Discard, in, int64(binary.BigEndian.Uint32(header[1:]))-4); err != nil {
			return 0, err
		}
		if header[0] == pgwire.ReadyForQuery {
			a.batches--
		}
	}
	return answer.Sum32(), writing.Wait()
}

// TestRandomLoad checks that clients that stall, disconnect and flood receive the same bytes from pgproxy
// with io_uring, from pgproxy with epoll, and from the server. Neither pgproxy may leak resources. Use -load
// 1h -timeout 70m to run it for an hour.
func TestRandomLoad(t *testing.T) {
	pgtest.Long(t)
	const clients = 24
	cluster := startCluster(t, 1)
	must(t, cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE t (n int); ALTER TABLE t OWNER TO app"))
	must(t, cluster.WaitForCatchup(t.Context()))
	names, dsns := []string{"PostgreSQL", "io_uring", "epoll"}, []string{cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser)}
	var rigs []*rig
	var before []usage
	for _, driver := range names[1:] {
		r := &rig{cluster: cluster, proxy: startProxy(t, cluster, proxytest.Options{
			Listen: "tls: {mode: disable}, drain: 1s, driver: " + driver, Sections: "pool: {mode: transaction, size: 12}\n", Watched: true,
		})}
		rigs, before, dsns = append(rigs, r), append(before, r.usage(t)), append(dsns, r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	}
	var played atomic.Int64
	client := func(ctx context.Context, r *rand.Rand, end time.Time) error {
		actors := make([]actor, len(dsns))
		for i := range actors {
			actors[i].dsn = dsns[i]
			defer actors[i].leave()
		}
		for ; time.Now().Before(end) && ctx.Err() == nil; played.Add(1) {
			a, sums := drawAct(r), make([]uint32, len(actors))
			var all errgroup.Group
			for i := range actors {
				all.Go(func() (err error) {
					if sums[i], err = actors[i].play(ctx, a); err != nil {
						return fmt.Errorf("%s, %.80q: %w", names[i], a.request, err)
					}
					return nil
				})
			}
			if err := all.Wait(); err != nil {
				return err
			}
			if sums[1] != sums[0] || sums[2] != sums[0] {
				return fmt.Errorf("%.80q: the answers of %q have the checksums %x", a.request, names, sums)
			}
		}
		return nil
	}
	load := func() {
		const parts = 4
		for part := range uint64(parts) {
			all, ctx := errgroup.WithContext(t.Context())
			for i := range uint64(clients) {
				all.Go(func() error {
					return client(ctx, rand.New(rand.NewPCG(*loadSeed, part*clients+i)), time.Now().Add(*loadTime/parts))
				})
			}
			must(t, all.Wait())
			for i, r := range rigs {
				r.settled(t, before[i])
				t.Logf("%d acts: %s has had %d kB at most, and has %+v", played.Load(), names[i+1], r.peak(t)>>10, r.usage(t))
			}
		}
	}
	rigs[0].bounded(t, func() { rigs[1].bounded(t, load) })
}
