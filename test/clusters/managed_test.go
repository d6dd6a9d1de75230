package clusters

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// TestManagedFailoverSparesOtherCluster runs three members that manage main in transaction mode, and also serve
// shop in session mode. A client of shop must not notice that main fails over, is paused, or loses its majority.
func TestManagedFailoverSparesOtherCluster(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	shop := startCluster(t, pgtest.Options{}).Primary()
	in := startManaged(t, shop)
	connectTo := func(ip, database, password string) connector {
		config := &in.ClientConfig(ip, rig.ProxyPort, patience).Config
		config.Database, config.Password = database, password
		return func(ctx context.Context) (*pgconn.PgConn, error) { return pgconn.ConnectConfig(ctx, config) }
	}
	toShop := func(ip string) connector { return connectTo(ip, "shop", pgtest.Password(pgtest.AppUser)) }
	h1, h2, h3 := in.Hosts[0], in.Hosts[1], in.Hosts[2]
	expect := func(pattern string, args ...string) {
		t.Helper()
		await.Until(t, "the command has the expected output", func(context.Context) error {
			out, _ := h1.PCP(ctx, args...) // status fails while there are problems
			return compare(fmt.Sprint(args), out, 0, 0, pattern)
		})
	}
	expect(`\Amain: primary h1 .*\nshop: primary s1 `, "status")

	victim := connectTo(in.VIP, pgtest.AppDatabase, in.Password(pgtest.AppUser)).session(t)
	const writeOnServer = "SELECT host(inet_server_addr()), txid_current()"
	if got := mustQuery(t, victim, writeOnServer); got != h1.IP {
		t.Fatalf("main wrote to %s, want %s", got, h1.IP)
	}
	expectServer(t, toShop(in.VIP).session(t), shop)
	b := startBystander(t, toShop(in.VIP))
	b.survives(t, "without a fault")

	must(t, h1.KillServer())
	expect(`\Amain: primary h[23] .*\nshop: primary s1 `, "status")
	if got := mustQuery(t, victim, writeOnServer); got != h2.IP && got != h3.IP {
		t.Errorf("after the failover, main wrote to %s", got)
	}
	b.survives(t, "during the failover")

	expect("paused", "pause", "--cluster", "main")
	b.survives(t, "while main is paused")

	// Without a majority no member holds the virtual IP, so this client uses the address of the host.
	direct := startBystander(t, toShop(h1.IP))
	must(t, h2.FreezeMember())
	must(t, h3.FreezeMember())
	expect(`\Amain: h1 HAS NO MAJORITY.*\nshop: primary s1 `, "status")
	direct.survives(t, "while main has no majority")
}

// startManaged starts the three hosts of main. They reach the server of shop through its Unix socket.
func startManaged(t *testing.T, shop *pgtest.Server) *installation.Installation {
	t.Helper()
	password := filepath.Join(shop.SocketDir, "monitor.password")
	must(t, os.WriteFile(password, []byte(pgtest.Password(pgtest.MonitorUser)), 0o600))
	must(t, giveToOwnerOf(password, shop.SocketDir))
	in, err := installation.Start(t.Context(), installation.Programs{Proxy: binary, PCP: binary}, rig.Options{
		Data:      "/dev/shm", // a leader exits if its disk stalls
		Watchdog:  "heartbeat: 500ms\nlease: 3s\n",
		Tolerance: "0s",
		Sections: fmt.Sprintf(`pool: {mode: transaction}
clusters:
  - name: shop
    backends: [{name: s1, address: "%s:%d"}]
    monitor: {password_file: %s}
    health: {timeout: 20s}
    pool: {mode: session}
routes: [%s]
`, shop.SocketDir, shop.Port, password, route("shop")),
	})
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(in.Report(context.Background(), 60))
		}
		must(t, errors.Join(in.Panicked(), in.Close()))
	})
	return in
}

// giveToOwnerOf makes file belong to the owner of dir.
func giveToOwnerOf(file, dir string) error {
	var owner syscall.Stat_t
	if err := syscall.Stat(dir, &owner); err != nil {
		return err
	}
	return os.Chown(file, int(owner.Uid), int(owner.Gid))
}
