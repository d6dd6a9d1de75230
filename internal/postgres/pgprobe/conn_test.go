package pgprobe

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/goleak"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience is a timeout that is long enough for a busy machine.
const patience = time.Minute

func keep(t *testing.T, s *pgtest.Server, ended func()) *Conn {
	t.Helper()
	cfg, err := pgconn.ParseConfig(s.DSN("postgres", pgtest.Superuser))
	if err != nil {
		t.Fatal(err)
	}
	pg, raw, err := Login(t.Context(), cfg, patience)
	if err != nil {
		t.Fatal(err)
	}
	c := Keep(pg, raw, ended)
	t.Cleanup(c.Close)
	return c
}

// within runs sql on c with the timeout d.
func within(t *testing.T, c *Conn, d time.Duration, sql string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	_, err := c.Exec(ctx, sql)
	return err
}

// TestQuestionStaysAsked checks that a query stays pending after its caller has timed out, until the server
// responds.
func TestQuestionStaysAsked(t *testing.T) {
	s := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	ended := make(chan struct{})
	c := keep(t, s, func() { close(ended) })
	if err := within(t, c, patience, "SELECT 1"); err != nil {
		t.Fatal(err)
	}
	if q := c.Question(); !q.Asked.IsZero() || q.Answered.IsZero() {
		t.Errorf("answered: %+v", q)
	}
	var pgErr *pgconn.PgError
	if err := within(t, c, patience, "SELECT nothing"); !errors.As(err, &pgErr) {
		t.Errorf("an error of the server is %v", err)
	}

	// The statement waits for a lock, but the server has responded to the empty query before it.
	holder, err := s.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close(context.Background())
	if _, err := holder.Exec(t.Context(), "SELECT pg_advisory_lock(1)"); err != nil {
		t.Fatal(err)
	}
	answered := make(chan error, 1)
	ask := func(sql string, known func(Question) bool) {
		t.Helper()
		go func() { answered <- within(t, c, patience, sql) }()
		await.Until(t, "the question "+sql+" is known", func(context.Context) error {
			if q := c.Question(); !known(q) {
				return fmt.Errorf("the question is %+v", q)
			}
			return nil
		})
	}
	ask("SELECT pg_advisory_lock(1)", func(q Question) bool { return !q.Asked.IsZero() && q.Begun })
	if _, err := holder.Exec(t.Context(), "SELECT pg_advisory_unlock(1)"); err != nil {
		t.Fatal(err)
	}
	if err := <-answered; err != nil {
		t.Fatal(err)
	}

	if err := s.Pause(); err != nil {
		t.Fatal(err)
	}
	ask("SELECT 1", func(q Question) bool { return !q.Asked.IsZero() })
	asked := c.Question().Asked
	for range 2 { // later calls send a Flush and do not affect the pending query
		if err := within(t, c, 100*time.Millisecond, "SELECT 1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("of a server that is stopped: %v", err)
		}
	}
	if q := c.Question(); !q.Asked.Equal(asked) || q.Begun {
		t.Errorf("of a server that is stopped: %+v", q)
	}
	if d := c.Unacknowledged(); d != 0 {
		t.Errorf("its host has acknowledged nothing for %v", d)
	}
	if err := s.Continue(); err != nil {
		t.Fatal(err)
	}
	if err := <-answered; err != nil {
		t.Error(err)
	}
	if err := s.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-ended
	if err := within(t, c, patience, "SELECT 1"); !errors.Is(err, ErrEnded) {
		t.Errorf("of a server that was killed: %v", err)
	}
}

// TestCloseEndsAQuestion checks that Close does not wait for an unresponsive server.
func TestCloseEndsAQuestion(t *testing.T) {
	s := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	c := keep(t, s, func() { t.Error("its own end is no news") })
	if err := s.Pause(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := s.Continue(); err != nil {
			t.Error(err)
		}
	}()
	if err := within(t, c, 50*time.Millisecond, "SELECT 1"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	c.Close()
	if err := within(t, c, patience, "SELECT 1"); !errors.Is(err, ErrEnded) {
		t.Errorf("after Close: %v", err)
	}
}

// TestUnacknowledged checks that an unreachable host leaves data unacknowledged, while a host whose process
// merely does not read acknowledges it.
func TestUnacknowledged(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("network namespaces need root")
	}
	lab, err := netlab.New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	}()
	add := func(name, ip string) *netlab.Host {
		h, err := lab.Add(name, ip+"/24")
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	near, far := add("near", "10.78.3.1"), add("far", "10.78.3.2")
	l, err := far.Listen("tcp", "10.78.3.2:5432")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	raw, err := near.DialContext(t.Context(), "tcp", "10.78.3.2:5432")
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	send := func(want bool) {
		t.Helper()
		if _, err := raw.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}
		await.True(t, fmt.Sprint("unacknowledged returns ", want), func() bool {
			waits, known := unacknowledged(raw)
			return known && waits == want
		})
	}
	send(false)
	if err := far.Cut(); err != nil {
		t.Fatal(err)
	}
	send(true)
}
