package robustness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	// greedy is the user whose clients misbehave.
	greedy = "greedy"
	// greedyConnections is the limit on server connections for the greedy user.
	greedyConnections = 12
)

const (
	// patient is pool.wait in tests in which every client must get a connection.
	patient = hangTimeout
	// soon is pool.wait in tests in which clients are expected to time out.
	soon = 2 * time.Second
	// pause is the idle and stall timeout of the greedy user. It is long because well-behaved clients also
	// pause on a busy machine.
	pause = 5 * time.Second
)

// TestNeighbours has one user misbehave while well-behaved clients keep working. One of them belongs to the
// same user, unless the test exhausts that user's connections. All their statements must succeed, and
// pgproxy's memory must stay limited.
func TestNeighbours(t *testing.T) {
	pgtest.Long(t)
	c := neighbourhood(t)
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			start := func(wait time.Duration) *rig {
				return &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{Sections: fmt.Sprintf(
					"pool: {mode: %s, size: 40, wait: %v}\nlimits: [{user: %s, max_connections: %d, max_clients: 105}]\n",
					mode, wait, greedy, greedyConnections)})}
			}
			r := start(patient)
			everybody := []string{pgtest.AppUser, greedy}
			r.runWithNeighbors(t, "10000 prepared statements", everybody, testManyStatements)
			r.runWithNeighbors(t, "prepared statements of 90 MB", everybody, testLargeStatements)
			r.runWithNeighbors(t, "1000 settings", everybody, testManySettings)
			r.runWithNeighbors(t, "settings of 60 MB", everybody, testLargeSettings)
			r.runWithNeighbors(t, "a byte read now and then", everybody, testSlowReaders)
			r.runWithNeighbors(t, "a byte sent now and then", everybody, testSlowSenders)
			r.runWithNeighbors(t, "too many clients", everybody, testTooManyClients)
			start(soon).runWithNeighbors(t, "100 open transactions", everybody[:1], testManyTransactions)
		})
	}
}

// TestNeighboursOfTheSameUser checks that per-user timeouts end misbehaving sessions, so that even the same
// user's well-behaved clients get no errors.
func TestNeighboursOfTheSameUser(t *testing.T) {
	for _, mode := range []string{"session", "transaction"} {
		if testing.Short() && mode == "transaction" {
			continue // make test-all runs both modes.
		}
		t.Run(mode, func(t *testing.T) {
			t.Parallel() // The test mostly waits.
			c := neighbourhood(t)
			r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{Sections: fmt.Sprintf(
				"pool: {mode: %s, size: 40, wait: %v}\n"+
					"limits: [{user: %s, max_connections: %d, transaction: 1m, idle_in_transaction: %[5]v, idle: %[5]v, stalled: %[5]v}]\n",
				mode, patient, greedy, greedyConnections, pause)})}
			everybody := []string{pgtest.AppUser, greedy}
			r.runWithNeighbors(t, "open transactions", everybody, testTransactionsEnded)
			r.runWithNeighbors(t, "a byte read now and then", everybody, testSlowReadersEnded)
			r.runWithNeighbors(t, "a byte sent now and then", everybody, testSlowSendersEnded)
		})
	}
}

func neighbourhood(t *testing.T) *pgtest.Cluster {
	t.Helper()
	c := startCluster(t, 0)
	must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, fmt.Sprintf(`
		CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s';
		CREATE TABLE work (id int PRIMARY KEY, n int NOT NULL);
		INSERT INTO work SELECT i, 0 FROM generate_series(1, 10) i;
		CREATE TABLE locked (id int);
		GRANT ALL ON work, locked TO app, %[1]s`, greedy, pgtest.Password(greedy))))
	return c
}

// runWithNeighbors runs f as a subtest while a well-behaved client of each of the users keeps working.
func (r *rig) runWithNeighbors(t *testing.T, name string, users []string, f func(*testing.T, *rig, *neighbours)) {
	t.Helper()
	r.run(t, name, func(t *testing.T) {
		n := r.neighbours(t, users)
		r.bounded(t, func() {
			f(t, r, n)
			n.work(t)
		})
		n.stop(t)
	})
}

// neighbours is a set of well-behaved clients, one per user, that run statements continuously.
type neighbours struct {
	wg      sync.WaitGroup
	stopped atomic.Bool
	clients []*neighbour
}

type neighbour struct {
	user   string
	rounds atomic.Int64
	failed chan error
}

func (r *rig) neighbours(t *testing.T, users []string) *neighbours {
	t.Helper()
	n := &neighbours{}
	for i, user := range users {
		nb := &neighbour{user: user, failed: make(chan error, 1)}
		n.clients = append(n.clients, nb)
		dsn, id := r.proxy.DSN(pgtest.AppDatabase, user), i+1
		conn, err := pgx.Connect(t.Context(), dsn)
		must(t, err)
		n.wg.Go(func() {
			defer func() { _ = conn.Close(context.Background()) }()
			pace := time.NewTicker(5 * time.Millisecond) // Leave CPU time for the rest of the test.
			defer pace.Stop()
			for ; !n.stopped.Load(); <-pace.C {
				if err := nb.round(t.Context(), conn, id); err != nil {
					nb.failed <- err
					return
				}
				nb.rounds.Add(1)
			}
		})
	}
	t.Cleanup(func() { n.stopped.Store(true); n.wg.Wait() })
	n.work(t)
	return n
}

// round runs prepared statements and a transaction, and checks that the session has no settings of another
// client.
func (nb *neighbour) round(ctx context.Context, conn *pgx.Conn, id int) error {
	ctx, done := context.WithTimeout(ctx, hangTimeout)
	defer done()
	var before, after int
	if err := conn.QueryRow(ctx, "SELECT n FROM work WHERE id = $1", id).Scan(&before); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	if err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE work SET n = n + 1 WHERE id = $1", id)
		return err
	}); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	if err := conn.QueryRow(ctx, "SELECT n FROM work WHERE id = $1", id).Scan(&after); err != nil {
		return fmt.Errorf("read again: %w", err)
	}
	if after != before+1 {
		return fmt.Errorf("read %d after %d and one more", after, before)
	}
	var settings string
	if err := conn.QueryRow(ctx, `SELECT current_setting('work_mem')
		|| coalesce(current_setting('greedy.setting1', true), '')`).Scan(&settings); err != nil {
		return fmt.Errorf("read settings: %w", err)
	}
	if settings != "4MB" {
		return fmt.Errorf("somebody else's settings: %q", settings)
	}
	return nil
}

// work waits until every neighbor has completed 20 more rounds.
func (n *neighbours) work(t *testing.T) {
	t.Helper()
	for _, nb := range n.clients {
		want := nb.rounds.Load() + 20
		await.Until(t, "the neighbor makes progress", func(context.Context) error {
			select {
			case err := <-nb.failed:
				nb.failed <- err
				t.Fatalf("a client of %s that behaves well: %v", nb.user, err)
			default:
			}
			if done := nb.rounds.Load(); done < want {
				return fmt.Errorf("a client of %s has done %d rounds, want %d", nb.user, done, want)
			}
			return nil
		})
	}
}

func (n *neighbours) stop(t *testing.T) {
	t.Helper()
	n.stopped.Store(true)
	n.wg.Wait()
	for _, nb := range n.clients {
		select {
		case err := <-nb.failed:
			t.Errorf("a client of %s that behaves well: %v", nb.user, err)
		default:
		}
	}
}

func (r *rig) greedyWire(t *testing.T) *wire {
	t.Helper()
	return openWire(t, r.proxy.DSN(pgtest.AppDatabase, greedy))
}

// withinLimits reads up to ReadyForQuery. It returns false if pgproxy rejected the request because of a limit
// (SQLSTATE 54000). Any other error fails the test.
func (w *wire) withinLimits() bool {
	w.t.Helper()
	within := true
	for {
		m, err := w.read()
		must(w.t, err)
		switch m.typ {
		case pgwire.ReadyForQuery:
			return within
		case pgwire.ErrorResponse:
			if m.code() != "54000" || !strings.HasPrefix(m.text(), "pgproxy: ") {
				w.t.Fatalf("got %s %s", m.code(), m.text())
			}
			within = false
		}
	}
}

func testManyStatements(t *testing.T, r *rig, n *neighbours) {
	prepareMany(t, r.greedyWire(t), 10_000, 0, n)
}

func testLargeStatements(t *testing.T, r *rig, n *neighbours) {
	prepareMany(t, r.greedyWire(t), 1500, 60_000, n)
}

// prepareMany tries to prepare count statements with padding extra bytes each, and executes some of those
// that pgproxy accepted.
func prepareMany(t *testing.T, w *wire, count, padding int, n *neighbours) {
	t.Helper()
	const batch = 100
	granted := 0
	for i := 0; i < count; i += batch {
		var b []byte
		for k := i; k < i+batch; k++ {
			sql := fmt.Sprintf("SELECT %d /* %*d */", k, padding, k)
			b = pgwire.AppendSync(pgwire.AppendParse(b, fmt.Sprint("s", k), sql, nil))
		}
		sent := make(chan error, 1)
		go func() { _, err := w.Write(b); sent <- err }()
		for range batch {
			if w.withinLimits() {
				granted++
			}
		}
		must(t, <-sent)
	}
	n.work(t)
	t.Logf("%d of %d statements were granted", granted, count)
	if granted < 500 {
		t.Errorf("%d statements were granted", granted)
	}
	for k := 0; k < granted; k += granted / 50 {
		name := fmt.Sprint("s", k)
		b := pgwire.AppendMessage(nil, pgwire.Bind, append(append([]byte{0}, name...), make([]byte, 7)...))
		b = pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5))
		w.send(pgwire.AppendSync(b))
		row := w.expect(pgwire.DataRow)
		w.expect(pgwire.ReadyForQuery)
		if got := string(row.head[6:]); got != fmt.Sprint(k) {
			t.Errorf("statement %s answers %q", name, got)
		}
	}
	must(t, w.Close())
}

// testManySettings sets 1000 custom settings, half of them inside a transaction.
func testManySettings(t *testing.T, r *rig, n *neighbours) {
	const count = 1000
	w := r.greedyWire(t)
	granted := make([]bool, count)
	for i := range count {
		if i == count/2 {
			w.exec("BEGIN")
		}
		w.query(fmt.Sprintf("SET greedy.setting%d = '%0200d'", i, i))
		granted[i] = w.withinLimits()
	}
	w.exec("COMMIT")
	n.work(t)
	for i := 0; i < count; i += 50 {
		if !granted[i] {
			continue
		}
		if got := w.value(fmt.Sprintf("SELECT current_setting('greedy.setting%d')", i)); got != fmt.Sprintf("%0200d", i) {
			t.Errorf("setting %d is %q", i, got)
		}
	}
	for i := range count { // Changing one setting repeatedly must not hit a limit.
		w.query(fmt.Sprintf("SET work_mem = '%dkB'", 1000+i))
		if !w.withinLimits() {
			t.Fatal("a setting of which there is one was refused")
		}
	}
	n.work(t)
	if got := w.value("SELECT current_setting('work_mem')"); got != fmt.Sprintf("%dkB", 1000+count-1) {
		t.Errorf("work_mem is %q", got)
	}
	must(t, w.Close())
}

// testLargeSettings sends 60 MB of SET statements for ten settings in one transaction, and checks their final
// values.
func testLargeSettings(t *testing.T, r *rig, n *neighbours) {
	const count = 1000
	w := r.greedyWire(t)
	w.exec("BEGIN")
	for i := range count {
		w.query(fmt.Sprintf("SET greedy.large%d = '%060000d'", i%10, i))
		if !w.withinLimits() {
			t.Fatal("a setting of which there are ten was refused")
		}
	}
	w.exec("COMMIT")
	n.work(t)
	for i := range 10 {
		if got := w.value(fmt.Sprintf("SELECT ltrim(current_setting('greedy.large%d'), '0')", i)); got != fmt.Sprint(count-10+i) {
			t.Errorf("setting %d is %q", i, got)
		}
	}
	must(t, w.Close())
}

// openTransactions tries to open count transactions concurrently. It returns the sessions that succeeded and
// the errors of the others.
func openTransactions(t *testing.T, r *rig, count int) (open []*pgx.Conn, refused []error) {
	t.Helper()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for range count {
		wg.Go(func() {
			ctx, done := context.WithTimeout(t.Context(), 2*hangTimeout)
			defer done()
			conn, err := pgx.Connect(ctx, r.proxy.DSN(pgtest.AppDatabase, greedy))
			if err == nil {
				t.Cleanup(func() { _ = conn.Close(context.Background()) })
				// Send both statements together, because an idle-in-transaction timeout may be set.
				if err = conn.PgConn().Exec(ctx, "BEGIN; INSERT INTO locked VALUES (1)").Close(); err != nil {
					_ = conn.Close(ctx) // Otherwise the session would still count as a client.
				}
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				open = append(open, conn)
			} else {
				refused = append(refused, err)
			}
		})
	}
	wg.Wait()
	return open, refused
}

// testManyTransactions checks that the user can open exactly as many transactions as its connection limit
// allows. It retries, because on a busy machine logins within the limit can time out too.
func testManyTransactions(t *testing.T, r *rig, n *neighbours) {
	open, refused := openTransactions(t, r, 100)
	for _, err := range refused {
		if e := pgError(err); e == nil || e.Code != "53300" || !strings.HasPrefix(e.Message, "pgproxy: no server connection to ") {
			t.Errorf("refused with %v", err)
			break
		}
	}
	await.Until(t, "all transactions are open", func(context.Context) error {
		more, refused := openTransactions(t, r, greedyConnections-len(open))
		open = append(open, more...)
		return errors.Join(refused...)
	})
	if len(open) != greedyConnections {
		t.Errorf("%d transactions are open, want %d", len(open), greedyConnections)
	}
	_, refused = openTransactions(t, r, 1)
	want := fmt.Sprintf(`user "greedy" within %v: limits.max_connections %d for user "greedy"`, soon, greedyConnections)
	if len(refused) != 1 || !strings.Contains(refused[0].Error(), want) {
		t.Errorf("the next one is refused with %v, want %s", refused, want)
	}
	n.work(t)
	r.onPrimary(t, "SELECT count(*) = %d FROM pg_stat_activity WHERE usename = 'greedy' AND state = 'idle in transaction'", greedyConnections)
	for _, conn := range open {
		must(t, conn.Close(t.Context()))
	}
	r.onPrimary(t, "SELECT count(*) = 0 FROM locked")
}

// testTransactionsEnded opens twice as many transactions as the user has connections. pgproxy must end each
// idle transaction, so that the waiting clients get their turn.
func testTransactionsEnded(t *testing.T, r *rig, n *neighbours) {
	open, refused := openTransactions(t, r, 2*greedyConnections)
	for _, err := range refused {
		t.Errorf("refused with %v", err)
		break
	}
	n.work(t)
	for _, conn := range open {
		ctx, done := context.WithTimeout(t.Context(), hangTimeout)
		e := pgError(conn.PgConn().WaitForNotification(ctx))
		done()
		if e == nil || e.Code != "25P03" || e.Message != fmt.Sprintf("pgproxy: terminating connection: idle in a transaction for longer than %v", pause) {
			t.Errorf("ended with %v", e)
			break
		}
	}
	r.onPrimary(t, "SELECT count(*) = 0 FROM pg_locks WHERE relation = 'locked'::regclass")
}

// slow is the number of concurrent slow clients. It is below the user's connection limit.
const slow = greedyConnections - 4

func slowReaders(t *testing.T, r *rig) (all []*wire) {
	t.Helper()
	for range slow {
		w := r.greedyWire(t)
		w.query(endless)
		w.expect(pgwire.DataRow)
		all = append(all, w)
	}
	return all
}

// testSlowReaders checks that the neighbors make progress while other clients read a result one byte at a
// time.
func testSlowReaders(t *testing.T, r *rig, n *neighbours) {
	all := slowReaders(t, r)
	for range 5 {
		for _, w := range all {
			_, err := w.Read(make([]byte, 1))
			must(t, err)
		}
		n.work(t)
	}
	for _, w := range all {
		must(t, w.Close())
	}
}

// testSlowReadersEnded checks that pgproxy disconnects clients that read nothing, but not a client that reads
// slowly. The slow client has a small receive buffer, so one write by pgproxy takes a long time to complete.
func testSlowReadersEnded(t *testing.T, r *rig, n *neighbours) {
	w := r.greedyWire(t)
	must(t, w.Conn.(*net.TCPConn).SetReadBuffer(8<<10))
	w.query(endless)
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		tick := time.NewTicker(30 * time.Millisecond)
		defer tick.Stop()
		for buf := make([]byte, 1<<10); ; {
			select {
			case <-stop:
				stopped <- nil
				return
			case <-tick.C:
				if _, err := w.Read(buf); err != nil {
					stopped <- err
					return
				}
			}
		}
	}()
	all := slowReaders(t, r)
	n.work(t)
	r.onPrimary(t, "SELECT count(*) <= 1 FROM pg_stat_activity WHERE usename = 'greedy' AND state = 'active' AND query LIKE '%%1000000000%%'")
	for _, w := range all {
		w.endsRaw()
	}
	close(stop)
	if err := <-stopped; err != nil {
		t.Errorf("a client that reads slowly: %v", err)
	}
	must(t, w.Close())
}

// testSlowSenders sends an extended-protocol batch one byte at a time, and checks the result.
func testSlowSenders(t *testing.T, r *rig, n *neighbours) {
	message := append(pgwire.AppendParse(nil, "", "SELECT 4711", nil), pgwire.AppendMessage(nil, pgwire.Bind, make([]byte, 8))...)
	message = pgwire.AppendSync(pgwire.AppendMessage(message, pgwire.Execute, make([]byte, 5)))
	var all []*wire
	for range slow {
		all = append(all, r.greedyWire(t))
	}
	for i := range message {
		for _, w := range all {
			w.send(message[i : i+1])
		}
		if i%16 == 0 {
			n.work(t)
		}
	}
	for _, w := range all {
		if row := w.expect(pgwire.DataRow); string(row.head[6:]) != "4711" {
			t.Errorf("got %q", row.head)
		}
		w.expect(pgwire.ReadyForQuery)
		must(t, w.Close())
	}
}

// testSlowSendersEnded sends a query one byte at a time, and checks that the idle timeout ends the session.
func testSlowSendersEnded(t *testing.T, r *rig, n *neighbours) {
	query := pgwire.AppendQuery(nil, strings.Repeat(" ", 1<<20))
	var all []*wire
	for range slow {
		all = append(all, r.greedyWire(t))
	}
	for _, w := range all {
		ended := make(chan message, 1)
		go func() {
			m, err := w.read()
			if err != nil {
				m.head = []byte(err.Error())
			}
			ended <- m
		}()
		m := message{}
		for i := 0; m.typ == 0 && len(m.head) == 0; i++ {
			n.work(t)
			select {
			case m = <-ended:
			default:
				if _, err := w.Write(query[i : i+1]); err != nil {
					m = <-ended
				}
			}
		}
		if m.code() != "57P05" || m.text() != fmt.Sprintf("pgproxy: terminating connection: idle for longer than %v", pause) {
			t.Errorf("ended with %q: %s %s", m.head, m.code(), m.text())
		}
	}
}

// testTooManyClients checks that logins beyond the user's max_clients are refused.
func testTooManyClients(t *testing.T, r *rig, n *neighbours) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	codes := map[string]int{}
	in := make(chan struct{})
	for range 115 {
		wg.Go(func() {
			conn, err := pgconn.Connect(t.Context(), r.proxy.DSN(pgtest.AppDatabase, greedy))
			what := "in"
			if e, ok := errors.AsType[*pgconn.PgError](err); ok {
				what = e.Code + " " + e.Message
			} else if err != nil {
				what = err.Error()
			}
			mu.Lock()
			codes[what]++
			mu.Unlock()
			if err == nil {
				<-in
				_ = conn.Close(context.Background())
			}
		})
	}
	n.work(t)
	await.Until(t, "the extra clients are refused", func(context.Context) error {
		mu.Lock()
		defer mu.Unlock()
		// The neighbor uses one of the 105 slots.
		if got := codes[`53300 pgproxy: too many clients for user "greedy": at most 105 at a time`]; got != 11 {
			return fmt.Errorf("%d are too many, want 11: %v", got, codes)
		}
		return nil
	})
	close(in)
	wg.Wait()
}
