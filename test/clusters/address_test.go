package clusters

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// TestMembersWithoutBackendsHoldAnAddress runs three members that share a virtual IP and manage no cluster. The
// address must move when its holder is cut off, although one of the clusters is down.
func TestMembersWithoutBackendsHoldAnAddress(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	suitelock.Hold(t)
	const address = "10.77.0.100"
	server := startCluster(t, pgtest.Options{}).Primary()
	lab, err := netlab.New()
	must(t, err)
	t.Cleanup(func() { must(t, lab.Close()) })
	client, err := lab.Add("client", "10.77.0.9/24")
	must(t, err)
	fronts := make(map[*netlab.Host]*front)
	for n := 1; n <= 3; n++ {
		name := fmt.Sprint("p", n)
		host, err := lab.Add(name, fmt.Sprintf("10.77.0.%d/24", n))
		must(t, err)
		f := newFront(t, name, "*:5432", "")
		f.write("secret", "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=")
		// Every host reaches the server through its Unix socket.
		f.start(host.Command, fmt.Sprintf(`watchdog:
  listen: "*:9000"
  secret_file: secret
  members: [{name: p1, address: "10.77.0.1:9000"}, {name: p2, address: "10.77.0.2:9000"}, {name: p3, address: "10.77.0.3:9000"}]
vip: [{address: %s/24, interface: eth0}]
health: {timeout: 20s}
clusters:
  - {name: shop, backends: [{name: h1, address: "%s:%d"}]}
  - {name: down, backends: [{name: h1, address: "127.0.0.1:1"}]}
routes: [%s]
`, address, server.SocketDir, server.Port, route("shop")))
		fronts[host] = f
	}
	// serving waits until a host other than lost serves clients at the address, and returns that host.
	serving := func(lost *netlab.Host) (holder *netlab.Host) {
		t.Helper()
		await.Until(t, "another host has the virtual IP", func(context.Context) error {
			for host := range fronts {
				if has, _ := host.Has(address); has && host != lost {
					holder = host
					return nil
				}
			}
			return errors.New("no host has the virtual IP")
		})
		config, err := pgconn.ParseConfig(fronts[holder].DSN("shop", pgtest.AppUser) + " connect_timeout=5 host=" + address)
		must(t, err)
		config.DialFunc = client.DialContext
		var conn *pgconn.PgConn
		await.Until(t, "a client logs in", func(context.Context) error {
			conn, err = pgconn.ConnectConfig(t.Context(), config)
			return err
		})
		expectServer(t, conn, server)
		must(t, conn.Close(t.Context()))
		return holder
	}

	first := serving(nil)
	fronts[first].await(0, `\Aleader p.; `+address+"/24 on "+first.Name+`\n\z`, "status", "--cluster", "main")
	must(t, first.Cut())
	second := serving(first)
	fronts[second].await(1, `\Ashop: primary h1 (.*\n)*leader .* on `+second.Name+"\nmember "+first.Name+" is lost", "status")
	fronts[first].await(2, `\Ashop: primary h1 (.*\n)*`+first.Name+" HAS NO MAJORITY", "status")
	must(t, first.Heal())
}
