package helm

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// hosts resolves the names of the Services in the example values. The primary is at .2, and the standby at .3.
const hosts = "127.0.0.2 cluster-example-rw patroni-api\n127.0.0.3 cluster-example-ro\n"

// startServers starts a primary and a standby, each with the certificate and port of CloudNativePG's Service, and
// with the REST API of a Patroni member.
func startServers(t *testing.T, ca *fake.Authority, binary string) {
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	check(t, c.Primary().Exec(t.Context(), "postgres", run(t, exec.Command(binary, "setup-sql"))))
	for i, name := range []string{"cluster-example-rw", "cluster-example-ro"} {
		s, ip := c.Servers[i], fmt.Sprintf("127.0.0.%d", 2+i)
		cert, key := s.DataDir+"/server.crt", s.DataDir+"/server.key"
		ca.Issue(name, cert, key)
		run(t, exec.Command("chown", "--reference", s.DataDir, cert, key))
		check(t, s.Exec(t.Context(), "postgres", "ALTER SYSTEM SET ssl = on"))
		check(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
		check(t, s.AwaitTrue(t.Context(), "SELECT current_setting('ssl')::bool"))
		go forward(listen(t, ip+":5432"), s.Address())
		rest := listen(t, ip+":8008")
		go func() { _ = http.Serve(rest, patroniAPI(i == 0)) }()
	}
}

func listen(t *testing.T, address string) net.Listener {
	l, err := net.Listen("tcp", address)
	check(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// forward connects the clients of l to address until l is closed.
func forward(l net.Listener, address string) {
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	for client, err := l.Accept(); err == nil; client, err = l.Accept() {
		server, err := net.Dial("tcp", address)
		if err != nil {
			_ = client.Close()
			continue
		}
		go pass(server, client)
		go pass(client, server)
	}
}

func patroniAPI(leader bool) http.HandlerFunc {
	const member = `{"name": "h%d", "role": %q, "state": "running", "host": "127.0.0.%[1]d", "port": 5432, "api_url": "http://127.0.0.%[1]d:8008/patroni"}`
	return func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/config":
			fmt.Fprint(w, `{"ttl": 30, "loop_wait": 10, "retry_timeout": 10}`)
		case "/cluster":
			fmt.Fprintf(w, `{"members": [%s, %s]}`, fmt.Sprintf(member, 2, "leader"), fmt.Sprintf(member, 3, "replica"))
		default:
			role := "primary"
			if !leader {
				role = "replica"
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			fmt.Fprintf(w, `{"state": "running", "role": %q, "dcs_last_seen": %d, "patroni": {"scope": "lab", "version": "4.1.0"}}`, role, time.Now().Unix())
		}
	}
}
