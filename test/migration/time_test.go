package migration

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// pause is how long the clients of these tests wait. It is well above the timeouts of 2 s in their configurations.
const pause = 6 * time.Second

var anna = client{"anna", "shop", password("anna"), viaTCP}

// plainFiles returns configurations of both products that admit anna, with further settings.
func (s *stage) plainFiles(t *testing.T, settings string) files {
	settings = strings.ReplaceAll(settings, "; ", "\n") + "\n"
	return files{
		"pgbouncer.ini": fmt.Sprintf("[databases]\nshop = host=127.0.0.1 port=%[1]d\npostgres = host=127.0.0.1 port=%[1]d\n", s.strict.Port) +
			"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = userlist.txt\n" + settings,
		"userlist.txt": fmt.Sprintf("\"anna\" %q\n\"lookup\" %q\n", password("anna"), password("lookup")),
		"pgpool.conf":  pgpoolBase(t, s.strict) + "\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '{dir}'\nnum_init_children = 10\n" + settings,
		"pool_passwd":  "anna:TEXT" + password("anna") + "\nlookup:TEXT" + password("lookup") + "\n",
		"pcp.conf":     "",
	}
}

// outcome is what happens to a client that takes its time.
type outcome string

const (
	continues    outcome = "continues"
	getsError    outcome = "gets an error"
	disconnected outcome = "is disconnected"
)

// habits lists the statements of clients that take their time. An empty statement stands for a pause.
var habits = map[string][]string{
	"no login":              nil,
	"no statement":          {""},
	"idle":                  {"SELECT 1", ""},
	"idle in a transaction": {"BEGIN", "SELECT 1", ""},
	"slow statement":        {"SELECT pg_sleep(6)"},
	"long transaction":      strings.Split("BEGIN"+strings.Repeat(";SELECT pg_sleep(0.2)", 30), ";"),
}

// behave runs the statements of a habit. If the client cannot connect, the outcome is the error.
func (s *stage) behave(ctx context.Context, p proxy, statements []string) outcome {
	if statements == nil {
		return p.staySilent()
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	conn, err := s.connect(ctx, p, anna)
	if err != nil {
		return outcome(err.Error())
	}
	defer conn.Close(ctx)
	result := continues
	for _, sql := range statements {
		if sql == "" {
			time.Sleep(pause)
		} else if conn.Exec(ctx, sql).Close() != nil {
			result = getsError
			time.Sleep(time.Second) // A proxy may cancel the statement first, and then end the session.
			break
		}
	}
	if conn.Exec(ctx, "ROLLBACK").Close() != nil {
		return disconnected
	}
	return result
}

// staySilent connects and sends nothing.
func (p proxy) staySilent() outcome {
	network, address := p.address(viaTCP)
	conn, err := net.Dial(network, address)
	if err != nil {
		return outcome(err.Error())
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(pause)) // fails only on a closed connection
	if _, err := io.ReadAll(conn); os.IsTimeout(err) {
		return continues
	}
	return disconnected
}

// TestTimeouts checks that each timeout stops the same clients before and after the import, unless the summary
// names the difference.
func TestTimeouts(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for timeouts")
	}
	s := newStage(t)
	for _, mode := range []string{"session", "transaction"} {
		for _, name := range []string{"client_login_timeout", "client_idle_timeout", "idle_transaction_timeout", "query_timeout", "transaction_timeout"} {
			t.Run(mode+"/"+name, func(t *testing.T) {
				s.withPgBouncer(t, s.plainFiles(t, "pool_mode = "+mode+"; "+name+" = 2")).compareHabits(t)
			})
		}
	}
	for _, name := range []string{"authentication_timeout", "client_idle_limit"} {
		t.Run("pgpool/"+name, func(t *testing.T) { s.withPgpool(t, s.plainFiles(t, name+" = 2")).compareHabits(t) })
	}
}

// change is the new outcome of a habit for which the old product disconnected the client.
type change struct {
	habit string
	now   outcome
}

// announced holds the text with which the summary must name each change.
var announced = map[change]string{
	{"no statement", continues}:   "only until a client's first statement",
	{"slow statement", getsError}: "cancels the statement and keeps the session",
}

func (x comparison) compareHabits(t *testing.T) {
	x.warmUp(t, x.old)
	x.warmUp(t, x.imported)
	var wg sync.WaitGroup
	stopped := make(chan string, len(habits))
	for habit, statements := range habits {
		wg.Go(func() {
			old := make(chan outcome)
			wg.Go(func() { old <- x.behave(t.Context(), x.old, statements) })
			after := x.behave(t.Context(), x.imported, statements)
			before := <-old
			if before == disconnected {
				stopped <- habit
			}
			text, known := announced[change{habit, after}]
			if before != after && !(known && before == disconnected && strings.Contains(x.differences, text)) {
				t.Errorf("%s: the client now %s, but with the old product it %s, and the summary does not say so", habit, after, before)
			}
		})
	}
	if wg.Wait(); len(stopped) == 0 {
		t.Error("the old product disconnected no client, want at least one")
	}
}

// TestWaitTimeout checks that a client waits equally long for a full pool, and that the summary names what then happens.
func TestWaitTimeout(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for timeouts")
	}
	s := newStage(t)
	const limit = 2 * time.Second
	wait := func(t *testing.T, p proxy) outcome {
		s.warmUp(t, p)
		holder, err := s.connect(t.Context(), p, anna)
		check(t, err)
		defer holder.Close(t.Context())
		check(t, holder.Exec(t.Context(), "BEGIN; SELECT txid_current()").Close())
		waiter, err := s.connect(t.Context(), p, anna)
		check(t, err)
		defer waiter.Close(t.Context())
		began := time.Now()
		if err := waiter.Exec(t.Context(), "SELECT 1").Close(); err == nil || time.Since(began) < limit*9/10 || time.Since(began) > pause {
			t.Errorf("the statement returned %v after %v, want an error after %v", err, time.Since(began), limit)
		}
		check(t, holder.Close(t.Context()))
		if waiter.Exec(t.Context(), "SELECT 1").Close() != nil {
			return disconnected
		}
		return getsError
	}
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			x := s.withPgBouncer(t, s.plainFiles(t, "pool_mode = "+mode+"; default_pool_size = 1; query_wait_timeout = 2"))
			before, after := wait(t, x.old), wait(t, x.imported)
			if before != disconnected || after != getsError || !strings.Contains(x.differences, "fails the waiting statement and keeps the session") {
				t.Errorf("the client now %s, and with PgBouncer it %s; want a summary that says so, got:\n%s", after, before, x.differences)
			}
		})
	}
}

// warmUp runs one statement as anna.
func (s *stage) warmUp(t *testing.T, p proxy) {
	_, err := s.visit(t, p, anna)
	check(t, err)
}

// TestIdleLogins checks that, after its only client has left, pgproxy logs in to the server no more often than the
// old product, apart from filling a pool.
func TestIdleLogins(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for timeouts")
	}
	s := newStage(t)
	logins := func(t *testing.T) int {
		log, err := os.ReadFile(s.strict.LogFile)
		check(t, err)
		return strings.Count(string(log), "authorized: user=anna")
	}
	count := func(t *testing.T, p proxy) int {
		first := logins(t)
		s.warmUp(t, p)
		time.Sleep(pause)
		return logins(t) - first
	}
	const filling = 3 * 3 // pgproxy may fill the pool at the login, at the statement, and once after it
	for settings, start := range map[string]func(*testing.T, files) comparison{
		"min_pool_size = 3; server_lifetime = 0":                          s.withPgBouncer,
		"min_pool_size = 3; server_lifetime = 0; pool_mode = transaction": s.withPgBouncer,
		"min_pool_size = 3; server_lifetime = 1; pool_mode = transaction": s.withPgBouncer,
		"min_pool_size = 3; server_idle_timeout = 1":                      s.withPgBouncer,
		"connection_life_time = 1":                                        s.withPgpool,
	} {
		t.Run(settings, func(t *testing.T) {
			x := start(t, s.plainFiles(t, settings))
			before, after := count(t, x.old), count(t, x.imported)
			t.Logf("the old product logged in %d times, and pgproxy %d times", before, after)
			if after == 0 || after > before+filling {
				t.Errorf("pgproxy logged in %d times, want 1 to %d", after, before+filling)
			}
		})
	}
}
