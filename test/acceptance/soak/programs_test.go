package soak

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// A program runs the clients of one driver: as goroutines for pgx, and as a child process for the other
// drivers.
type program struct {
	wait   sync.WaitGroup
	cancel context.CancelFunc // stops the pgx clients
	cmd    *exec.Cmd
	stdin  io.Closer
	stderr bytes.Buffer
}

func start(t *testing.T, s share, j *journal) *program {
	t.Helper()
	p := &program{}
	if s.Driver == "pgx" {
		ctx, cancel := context.WithCancel(t.Context())
		p.cancel = cancel
		for n := range s.Clients {
			c := &client{share: s, name: fmt.Sprintf("%s-%d", s.Role, n), report: func(e event) { j.add(s.Driver, e) }}
			if n < s.Listeners {
				p.wait.Go(func() { c.listen(ctx) })
			} else {
				p.wait.Go(func() { c.work(ctx) })
			}
		}
		return p
	}
	argument, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	if s.Driver == "node" {
		p.cmd = exec.Command("node", "client.js", string(argument))
	} else {
		p.cmd = exec.Command("/usr/bin/python3", "client.py", string(argument))
	}
	modules, err := filepath.Abs("../frameworks/node/node_modules")
	if err != nil {
		t.Fatal(err)
	}
	p.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "LC_ALL=C.UTF-8", "NODE_PATH=" + modules}
	p.cmd.Stderr = &p.stderr
	stdin, err := p.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p.stdin = stdin
	p.wait.Go(func() {
		lines := bufio.NewScanner(stdout)
		for lines.Scan() {
			e, err := decode(lines.Bytes())
			if err != nil {
				t.Errorf("%s printed %q: %v", s.Role, lines.Text(), err)
				continue
			}
			j.add(s.Driver, e)
		}
	})
	return p
}

// stop lets the clients finish their current work and disconnect.
func (p *program) stop(t *testing.T) {
	t.Helper()
	if p.cancel != nil {
		p.cancel()
		p.wait.Wait()
		return
	}
	_ = p.stdin.Close() // The process may already have exited.
	timer := time.AfterFunc(time.Minute, func() { _ = p.cmd.Process.Kill() })
	defer timer.Stop()
	p.wait.Wait()
	if err := p.cmd.Wait(); err != nil {
		t.Errorf("%s: %v\n%s", p.cmd.Args[1], err, p.stderr.String())
	}
}

// A client is a soak client that uses pgx.
type client struct {
	share
	name   string
	report func(event)
	login  time.Time // when the last login began
}

func (c *client) fail(op string, err error) {
	e := event{Client: c.name, Op: op, Text: err.Error(), Login: c.login.UnixMilli()}
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		e.State, e.Text = refusal.Code, refusal.Message
	}
	c.report(e)
}

// connect opens a connection. It cannot be canceled, because a canceled attempt would be recorded as an
// error.
func (c *client) connect() (*pgx.Conn, error) {
	c.login = time.Now()
	password, err := os.ReadFile(filepath.Join(c.Passwords, c.Role))
	if err != nil {
		return nil, err
	}
	return pgx.Connect(context.Background(), fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable",
		c.Port, pgtest.AppDatabase, c.Role, password))
}

func (c *client) work(ctx context.Context) {
	ops := []struct {
		name string
		run  func(context.Context, *pgx.Conn, int) error
	}{{"read", c.read}, {"read", c.read}, {"write", c.write}, {"transaction", c.transaction}}
	background := context.WithoutCancel(ctx)
	var conn *pgx.Conn
	for {
		pause := time.NewTimer(time.Duration(c.Pace * (0.5 + rand.Float64()) * float64(time.Second)))
		select {
		case <-ctx.Done():
			pause.Stop()
			if conn != nil {
				_ = conn.Close(background)
			}
			return
		case <-pause.C:
		}
		var err error
		if conn == nil {
			if conn, err = c.connect(); err != nil {
				c.fail("connect", err)
				conn = nil
				continue
			}
		}
		op := ops[rand.N(len(ops))]
		if err := op.run(background, conn, 1+rand.N(1000)); err != nil {
			c.fail(op.name, err)
		}
		if conn.IsClosed() || rand.N(20) == 0 {
			_ = conn.Close(background)
			conn = nil
		}
	}
}

func (c *client) read(ctx context.Context, conn *pgx.Conn, n int) error {
	rows, err := conn.Query(ctx, "SELECT * FROM items WHERE id = $1", n)
	if err != nil {
		return err
	}
	row, err := pgx.CollectExactlyOneRow(rows, pgx.RowToMap)
	if err == nil && row["name"] != fmt.Sprint("item ", n) {
		err = errors.New("another item")
	}
	return err
}

func (c *client) write(ctx context.Context, conn *pgx.Conn, n int) error {
	_, err := conn.Exec(ctx, "INSERT INTO log (who, n) VALUES ($1, $2)", c.Role, n)
	return err
}

func (c *client) transaction(ctx context.Context, conn *pgx.Conn, n int) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		var hits int64
		if err := tx.QueryRow(ctx, "SELECT hits FROM items WHERE id = $1 FOR UPDATE", n).Scan(&hits); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "UPDATE items SET hits = hits + 1 WHERE id = $1", n)
		return err
	})
}

func (c *client) listen(ctx context.Context) {
	conn, err := c.connect()
	if err == nil {
		defer conn.Close(context.WithoutCancel(ctx))
		_, err = conn.Exec(context.WithoutCancel(ctx), "LISTEN soak")
	}
	if err == nil {
		c.report(event{Client: c.name, Op: "listening"})
	}
	for err == nil {
		var n *pgconn.Notification
		if n, err = conn.WaitForNotification(ctx); err == nil {
			id, _ := strconv.Atoi(n.Payload)
			c.report(event{Client: c.name, Op: "notified", ID: id})
		}
	}
	if ctx.Err() == nil {
		c.fail("listen", err)
	}
}
