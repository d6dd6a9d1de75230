package balancer

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestProxyProtocol checks that pgproxy uses the client's address from HAProxy's header, in both versions of
// the protocol, on both ports, and with each way to start TLS.
func TestProxyProtocol(t *testing.T) {
	t.Parallel()
	const admitted, rejected = "127.0.0.77", "127.0.0.78"
	hba := filepath.Join(t.TempDir(), "hba.conf")
	must(t, os.WriteFile(hba, []byte("host all all 127.0.0.1/32 scram-sha-256\nhost all all "+admitted+"/32 scram-sha-256\n"), 0o600))
	cert, key := fake.NewAuthority(t).Files("localhost")
	readOnly := pgtest.FreePort(t)
	c := pgtest.StartCluster(t, pgtest.Options{})
	p := proxytest.StartWith(t, binary, c, proxytest.Options{
		Listen: fmt.Sprintf("proxy_protocol: [%s], read_only: %q, tls: {cert_file: %q, key_file: %q}, drain: 1s",
			balancerAddress, readOnly.Address(), cert, key),
		Sections: fmt.Sprintf("auth: {hba_file: %q, stats_users: [%s]}\npool: {application_name_add_host: true}\n", hba, pgtest.AppUser),
	})
	refused := func(t *testing.T, port int, from, settings, want string) {
		t.Helper()
		if _, err := dial(t, port, from, settings); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the login from %s returned %v, want %q", from, err, want)
		}
	}
	for _, version := range []string{"send-proxy", "send-proxy-v2"} {
		for name, port := range map[string]int{"main": p.Port, "read-only": readOnly.Number} {
			// HAProxy's health checks send a header too, which is a LOCAL one in version 2.
			front := startHAProxy(t, version+" check inter 100ms fall 1000", port)
			for _, tls := range []string{"sslmode=disable", "sslmode=require", "sslmode=require sslnegotiation=direct"} {
				t.Run(version+" "+name+" "+tls, func(t *testing.T) {
					refused(t, front, rejected, tls, `no pg_hba.conf entry for host "`+rejected+`"`)
					conn := connect(t, front, admitted, tls+" application_name=shop")
					if got := value(t, conn, "SHOW application_name"); got != "shop - "+admitted {
						t.Errorf("application_name is %q", got)
					}
					if got := value(t, conn, "SHOW transaction_read_only"); (got == "on") != (port == readOnly.Number) {
						t.Errorf("transaction_read_only is %s", got)
					}
					clients, err := connect(t, front, admitted, tls+" dbname=pgbouncer").Exec(t.Context(), "SHOW CLIENTS").ReadAll()
					must(t, err)
					if rows := fmt.Sprintf("%s", clients[0].Rows); !strings.Contains(rows, strings.Replace(conn.Conn().LocalAddr().String(), ":", " ", 1)) {
						t.Errorf("SHOW CLIENTS lacks the client %s: %s", conn.Conn().LocalAddr(), rows)
					}
					sleep := conn.Exec(t.Context(), "SELECT pg_sleep(60)")
					must(t, c.Primary().AwaitTrue(t.Context(), "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
					must(t, conn.CancelRequest(t.Context()))
					if err := sleep.Close(); err == nil || !strings.Contains(err.Error(), "57014") {
						t.Errorf("the canceled statement returned %v", err)
					}
				})
			}
		}
		refused(t, startHAProxy(t, version+" source 127.0.0.3", p.Port), admitted, "", "unexpected PROXY protocol header")
	}
	await.True(t, "the log names the rejected client", func() bool { return strings.Contains(p.Log(), "client="+rejected) })
	if strings.Contains(p.Log(), `"client refused" client=`+balancerAddress) {
		t.Error("a health check was logged as a refused client")
	}
	refused(t, startHAProxy(t, "", p.Port), admitted, "", "must begin with a PROXY protocol header")
}
