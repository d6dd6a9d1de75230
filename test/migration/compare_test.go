package migration

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// transport is the way by which a client reaches a proxy.
type transport string

const (
	viaTCP           transport = "TCP"
	viaOtherSource   transport = "TCP from 127.0.0.2"
	viaOtherAddress  transport = "TCP to 127.0.0.2"
	viaTLS           transport = "TLS"
	viaOwnName       transport = "TLS with the user's certificate"
	viaOtherName     transport = "TLS with a host's certificate"
	viaSocket        transport = "the socket in the configuration's directory"
	viaDefaultSocket transport = "the socket in /tmp"
)

func (p proxy) address(via transport) (network, address string) {
	port := strconv.Itoa(p.port)
	switch via {
	case viaSocket:
		return "unix", p.path(".s.PGSQL." + port)
	case viaDefaultSocket:
		return "unix", "/tmp/.s.PGSQL." + port
	case viaOtherAddress:
		return "tcp", "127.0.0.2:" + port
	case viaTCP, viaOtherSource, viaTLS, viaOwnName, viaOtherName:
	}
	return "tcp", "127.0.0.1:" + port
}

// client is one element of the matrix.
type client struct {
	user, database, password string
	via                      transport
}

func (c client) local() bool { return c.via == viaSocket || c.via == viaDefaultSocket }

// matrix returns the clients for the given database names in random order. It leaves out the transports on which
// neither proxy listens. Under -short, it returns a sample.
func (x comparison) matrix(d dice, databases ...string) []client {
	var all []client
	for _, via := range []transport{viaTCP, viaOtherSource, viaOtherAddress, viaTLS, viaOwnName, viaOtherName, viaSocket, viaDefaultSocket} {
		if !x.old.accepts(via) && !x.imported.accepts(via) {
			continue
		}
		for _, user := range []string{"anna", "bert", "carl", "boss", "service", stranger} {
			for _, database := range databases {
				all = append(all, client{user, database, password(user), via}, client{user, database, d.pick("", "other"), via})
			}
		}
	}
	d.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	if testing.Short() {
		return all[:min(len(all), 150)]
	}
	return all
}

func (s *stage) connect(ctx context.Context, p proxy, c client) (*pgconn.PgConn, error) {
	config, err := pgconn.ParseConfig("host=127.0.0.1 sslmode=disable")
	if err != nil {
		return nil, err
	}
	config.User, config.Database, config.Password = c.user, c.database, c.password
	var dialer net.Dialer
	switch c.via {
	case viaOtherSource:
		dialer.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}
	case viaTLS, viaOwnName, viaOtherName:
		config.TLSConfig = &tls.Config{InsecureSkipVerify: true} // like sslmode=require
		if name := map[transport]string{viaOwnName: c.user, viaOtherName: "web1"}[c.via]; name != "" {
			config.TLSConfig.Certificates = []tls.Certificate{s.certificates[name]}
		}
	case viaTCP, viaOtherAddress, viaSocket, viaDefaultSocket:
	}
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		network, address := p.address(c.via)
		return dialer.DialContext(ctx, network, address)
	}
	return pgconn.ConnectConfig(ctx, config)
}

// inConsole is the place of a client that has reached the console.
const inConsole = "the console"

// tooEarly matches a refusal because of a client limit, toward which the previous client may still count, or because
// pgproxy listens before it has found the primary.
var tooEarly = regexp.MustCompile(`too many clients|client connections exceeded|no more connections allowed|no server is reachable`)

// visit returns the role, database and server that the client reaches, or an error if it is refused.
func (s *stage) visit(t *testing.T, p proxy, c client) (place string, err error) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	conn, err := s.connect(ctx, p, c)
	for err != nil && tooEarly.MatchString(err.Error()) {
		conn, err = s.connect(ctx, p, c)
	}
	if err == nil {
		defer conn.Close(ctx)
		var results []*pgconn.Result
		if c.database == "pgbouncer" {
			if _, err = conn.Exec(ctx, "SHOW LISTS").ReadAll(); err == nil {
				return inConsole, nil
			}
		}
		if results, err = conn.Exec(ctx, "SELECT session_user || ' in ' || current_database() || ' on ' || current_setting('port')").ReadAll(); err == nil {
			return string(results[0].Rows[0][0]), nil
		}
	}
	if ctx.Err() != nil {
		t.Errorf("%+v gets no response from port %d: %v", c, p.port, err)
	}
	return "", err
}

// difference is a text in the import's summary, with the clients that pgproxy may then refuse.
type difference struct {
	text     string
	concerns func(client) bool
}

// comparison is an old product and pgproxy, running side by side.
type comparison struct {
	*stage
	old, imported proxy
	differences   string // the first section of the import's summary
}

// wrongType is PgBouncer's error for a client that it has accepted, but whose hash the server cannot use.
const wrongType = "wrong password type"

// compareLogins tries all clients on both proxies, and returns those that both admit to a server.
func (x comparison) compareLogins(t *testing.T, clients []client, known []difference) (admitted []client) {
	failures, explained := 0, 0
	for _, c := range clients {
		var before string
		var refusal error
		var wg sync.WaitGroup
		wg.Go(func() { before, refusal = x.visit(t, x.old, c) })
		after, err := x.visit(t, x.imported, c)
		wg.Wait()
		switch {
		case before == after:
			if after != "" && after != inConsole {
				admitted = append(admitted, c)
			}
			continue
		case before == "" && c.password == password(c.user) && strings.Contains(refusal.Error(), wrongType) && strings.Contains(x.differences, wrongType):
			continue
		case before == "":
			t.Errorf("%+v is now admitted as %s, and was refused: %v", c, after, refusal)
		case after != "":
			t.Errorf("%+v is now %s, and was %s", c, after, before)
		case slices.ContainsFunc(known, func(d difference) bool { return strings.Contains(x.differences, d.text) && d.concerns(c) }):
			explained++
			continue
		default:
			t.Errorf("%+v was %s, and the summary does not explain why it is now refused: %v", c, before, err)
		}
		if failures++; failures == 5 {
			t.FailNow()
		}
	}
	t.Logf("of %d clients, both admit %d, and the summary explains the refusal of %d", len(clients), len(admitted), explained)
	return admitted
}

// crowdSize is more than every limit in the generated configurations.
const crowdSize = 7

// crowd is a group of equal clients that each run one query and then stay connected.
type crowd struct {
	sync.Mutex
	served   int
	backends map[string]bool // the server processes that ran the queries
}

func (c *crowd) count() (served, backends int) {
	c.Lock()
	defer c.Unlock()
	return c.served, len(c.backends)
}

// gather starts a crowd that disperses when ctx ends. A refused client tries again.
func (s *stage) gather(ctx context.Context, wg *sync.WaitGroup, p proxy, c client, sql string) *crowd {
	all := &crowd{backends: make(map[string]bool)}
	attend := func() {
		conn, err := s.connect(ctx, p, c)
		if err != nil {
			return
		}
		defer conn.Close(context.WithoutCancel(ctx))
		if results, err := conn.Exec(ctx, sql).ReadAll(); err == nil {
			all.Lock()
			all.served, all.backends[string(results[len(results)-1].Rows[0][0])] = all.served+1, true
			all.Unlock()
			<-ctx.Done()
		}
	}
	for range crowdSize {
		wg.Go(func() {
			for attend(); ctx.Err() == nil; attend() {
				select {
				case <-ctx.Done():
				case <-time.After(100 * time.Millisecond):
				}
			}
		})
	}
	return all
}

// compareCrowds checks that both proxies serve the same number of equal clients at once. Clients in a
// transaction show the number of server connections, and idle clients show the pool mode.
func (x comparison) compareCrowds(t *testing.T, c client) {
	// Idle connections of earlier clients count toward PgBouncer's max_user_connections, and it does not close
	// them for a forced user.
	for _, server := range []*pgtest.Server{x.strict, x.trusting} {
		check(t, server.Exec(t.Context(), "postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ('service', 'anna')"))
	}
	// The counts only rise, so a slow machine can delay their agreement but not prevent it.
	const steady = 300 * time.Millisecond
	for _, begin := range []string{"BEGIN; ", ""} {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		var wg sync.WaitGroup
		sql := begin + "SELECT pg_backend_pid()"
		old, imported := x.gather(ctx, &wg, x.old, c, sql), x.gather(ctx, &wg, x.imported, c, sql)
		last, since := "", time.Now()
		err := await.Poll(ctx, "both proxies serve equal numbers", func(context.Context) error {
			before, connectionsBefore := old.count()
			after, connectionsAfter := imported.count()
			state := fmt.Sprintf("%d clients were served by %d server connections, and now %d by %d", before, connectionsBefore, after, connectionsAfter)
			if state != last {
				last, since = state, time.Now()
			}
			if before > 0 && before == after && (begin == "" || connectionsBefore == connectionsAfter) && time.Since(since) > steady {
				t.Logf("%q: %s", sql, state)
				return nil
			}
			return errors.New(state)
		}, await.Every(10*time.Millisecond))
		if err != nil {
			t.Errorf("%q by %+v: %v", sql, c, err)
		}
		cancel()
		wg.Wait()
	}
}
