package backend

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// challenge starts a fake server without TLS on which every role has the password "pencil". It passes the
// SCRAM server-final-message to the function then and sends the result.
func challenge(t *testing.T, then func(final []byte) []byte) *fake.Server {
	v, err := auth.ParseVerifier(fake.Pencil)
	if err != nil {
		t.Fatal(err)
	}
	return fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'N'})
		fake.ReadStartup(conn)
		scram, err := auth.NewSCRAMServer(v.SCRAM, false, "SCRAM-SHA-256", nil, rand.Reader)
		if err != nil {
			return
		}
		_, _ = conn.Write(pgwire.AppendAuthentication(nil, 10, []byte("SCRAM-SHA-256\x00\x00")))
		var buf []byte
		_, body, err := pgwire.ReadMessage(conn, &buf, 1<<16)
		if err != nil {
			return
		}
		first, err := scram.First(body[len("SCRAM-SHA-256\x00...."):len(body):len(body)])
		if err != nil {
			return
		}
		_, _ = conn.Write(pgwire.AppendAuthentication(nil, 11, first))
		if _, body, err = pgwire.ReadMessage(conn, &buf, 1<<16); err != nil {
			return
		}
		final, _, err := scram.Final(body)
		if err != nil {
			final = nil
		}
		_, _ = conn.Write(then(final))
		fake.AnswerLogin(conn)
	})
}

func TestMonitorLogsIn(t *testing.T) {
	f := challenge(t, func(final []byte) []byte {
		return append(pgwire.AppendAuthentication(nil, 12, final), fake.Greeting()...)
	})
	c := newTest(t, Config{TLS: DefaultTLS(), Monitor: MonitorConfig{User: "monitor"}, MonitorPassword: "pencil"})
	for range 2 { // the second login uses the cached keys
		config, err := c.ProbeConfig(f.Address)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := pgconn.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		if conn.PID() != 42 || conn.ParameterStatus("TimeZone") != "UTC" {
			t.Errorf("process %d, TimeZone %q", conn.PID(), conn.ParameterStatus("TimeZone"))
		}
		_ = conn.Conn().Close()
	}
}

// TestProbeWithoutLogin checks that DialFunc only connects and does not log in, so that a health check can
// get a response from a server process without a login.
func TestProbeWithoutLogin(t *testing.T) {
	f := challenge(t, func([]byte) []byte { return nil })
	c := newTest(t, Config{TLS: DefaultTLS(), Monitor: MonitorConfig{User: "monitor"}, MonitorPassword: "pencil"})
	config, err := c.ProbeConfig(f.Address)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := config.DialFunc(t.Context(), "", "")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	request, err := (&pgproto3.GSSEncRequest{}).Encode(nil)
	if err != nil {
		t.Fatal(err)
	}
	var answer [1]byte
	if _, err := conn.Write(request); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(answer[:]); err != nil || answer[0] != 'N' {
		t.Errorf("answer %q, %v", answer, err)
	}
}

func TestMonitorIsRefused(t *testing.T) {
	f := challenge(t, func([]byte) []byte {
		return pgwire.AppendError(nil, pgwire.SeverityFatal, "28P01", "password authentication failed", "", "")
	})
	c := newTest(t, Config{TLS: DefaultTLS(), Monitor: MonitorConfig{User: "monitor"}, MonitorPassword: "wrong"})
	config, err := c.ProbeConfig(f.Address)
	if err != nil {
		t.Fatal(err)
	}
	_, err = pgconn.ConnectConfig(t.Context(), config)
	if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != "28P01" {
		t.Errorf("error %v", err)
	}
}

func TestMonitorNoticesAForgedServer(t *testing.T) {
	for name, answer := range map[string][]byte{
		"wrong signature": append(pgwire.AppendAuthentication(nil, 12, []byte("v=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=")), fake.Greeting()...),
		"no signature":    fake.Greeting(),
	} {
		t.Run(name, func(t *testing.T) {
			f := challenge(t, func([]byte) []byte { return answer })
			c := newTest(t, Config{TLS: DefaultTLS(), Monitor: MonitorConfig{User: "monitor"}, MonitorPassword: "pencil"})
			config, err := c.ProbeConfig(f.Address)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = pgconn.ConnectConfig(t.Context(), config); err == nil {
				t.Error("the monitor logged in")
			}
		})
	}
}

// TestProbesAreBoundByTheirOwnTimeout checks that the timeout of the auth query does not apply to probes,
// because health.timeout may be longer.
func TestProbesAreBoundByTheirOwnTimeout(t *testing.T) {
	config, err := newTest(t, Config{TLS: DefaultTLS()}).ProbeConfig("127.0.0.1:5432")
	if err != nil {
		t.Fatal(err)
	}
	if config.ConnectTimeout != 0 {
		t.Errorf("a connection may take %v", config.ConnectTimeout)
	}
}

// yieldingEOF is a stream that ends after it has let other goroutines run.
type yieldingEOF struct{}

func (yieldingEOF) Read([]byte) (int, error) {
	runtime.Gosched()
	return 0, io.EOF
}

// TestConcurrentDriverReads checks that two readers can reach the end of a connection together, as a net.Conn must allow.
func TestConcurrentDriverReads(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // each reader then yields to the other
	for range 10 {
		c := &driverConn{in: io.MultiReader(yieldingEOF{})}
		var readers sync.WaitGroup
		for range 2 {
			readers.Go(func() {
				if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
					t.Errorf("Read returned %v, want EOF", err)
				}
			})
		}
		readers.Wait()
	}
}

// TestMonitorWitnessesCrash checks that a connection for pgproxy's own queries reports the warning of a crash.
func TestMonitorWitnessesCrash(t *testing.T) {
	f := challenge(t, func(final []byte) []byte {
		warning, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", Code: "57P02"}).Encode(nil)
		greeting := fake.Greeting() // Its last six bytes are ReadyForQuery.
		return slices.Concat(pgwire.AppendAuthentication(nil, 12, final), greeting[:len(greeting)-6], warning, greeting[len(greeting)-6:])
	})
	c := newTest(t, Config{TLS: DefaultTLS(), Monitor: MonitorConfig{User: "monitor"}, MonitorPassword: "pencil"})
	var warned []string
	c.deps.CrashWarning = func(backend string) { warned = append(warned, backend) }
	// The fake server may fail the queries that follow the login.
	if conn, err := c.OpenMonitor(t.Context(), cluster.Backend{Name: "h1", Address: f.Address}, nil, "", time.Minute); err == nil {
		conn.Close()
	}
	if want := []string{"h1"}; !slices.Equal(warned, want) {
		t.Errorf("warnings from %q, want %q", warned, want)
	}
}

// TestForkFailureIsNamed checks the response of a postmaster that cannot start a process, with and without a request for TLS.
func TestForkFailureIsNamed(t *testing.T) {
	for _, text := range []string{"could not fork", "konnte neuen Prozess", "породить новый процесс", "接続用の新しいプロセス", "???????? ?????"} {
		f := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write([]byte("E" + text + ": Resource temporarily unavailable\n\x00"))
		})
		for _, mode := range []SSLMode{SSLPrefer, SSLDisable} {
			if _, err := withTLS(t, TLSConfig{Mode: mode}).logIn(t.Context(), f.Address); !errors.Is(err, pgwire.ErrCannotFork) {
				t.Errorf("%q in mode %s: got %v, want %v", text, mode, err, pgwire.ErrCannotFork)
			}
		}
		if text[0] == '?' {
			continue // pgconn accepts that length.
		}
		_, err := pgconn.Connect(t.Context(), "postgres://app@"+f.Address+"?sslmode=disable")
		if err = pgprobe.NameForkFailure(err); !errors.Is(err, pgwire.ErrCannotFork) {
			t.Errorf("%q with pgconn: got %v, want %v", text, err, pgwire.ErrCannotFork)
		}
	}
}
