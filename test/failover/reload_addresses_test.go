package failover

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// dial opens a session that is closed when the test ends.
func dial(ctx context.Context, t *testing.T, in *installation.Installation, ip string, port int) *pgx.Conn {
	t.Helper()
	conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(ip, port, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// hostsWith returns the hosts that have ip on an interface.
func hostsWith(t *testing.T, in *installation.Installation, ip string) []*rig.Host {
	t.Helper()
	return slices.DeleteFunc(slices.Clone(in.Hosts), func(h *rig.Host) bool {
		has, err := h.Net.Has(ip)
		if err != nil {
			t.Fatal(err)
		}
		return !has
	})
}

// testReloadOfAddresses adds, changes and removes a virtual IP and the read-only port, while a session on the
// first virtual IP stays connected.
func testReloadOfAddresses(ctx context.Context, t *testing.T, in *installation.Installation) {
	original := make(map[*rig.Host]string)
	for _, h := range in.Hosts {
		data, err := os.ReadFile(h.Config)
		if err != nil {
			t.Fatal(err)
		}
		original[h] = string(data)
	}
	reload := func(h *rig.Host, entry, listen string) (string, error) {
		text := strings.NewReplacer("\nvip:\n", "\nvip:\n"+entry, "\nlisten: {", "\nlisten: {"+listen).Replace(original[h])
		if err := os.WriteFile(h.Config, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return h.PCP(ctx, "reload")
	}
	reloadAll := func(entry, listen string) {
		t.Helper()
		for _, h := range in.Hosts {
			if out, err := reload(h, entry, listen); err != nil || strings.Contains(out, "restart") {
				t.Fatalf("reload of %s: %s, %v", h.Name, out, err)
			}
		}
	}
	works := func(what string, conn *pgx.Conn) {
		t.Helper()
		if err := conn.Ping(ctx); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	const readOnly, readOnlyPort = `read_only: "*:7001", `, 7001
	second := strings.TrimSuffix(in.VIP, "100") + "177"
	entry := func(ip, keys string) string { return "  - {address: " + ip + "/24, interface: eth0" + keys + "}\n" }
	bystander := dial(ctx, t, in, in.VIP, rig.ProxyPort)

	h1 := in.Hosts[0]
	if out, err := reload(h1, entry(h1.IP, ""), readOnly); err == nil {
		t.Errorf("the host's own address was accepted: %s", out)
	}
	if conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(h1.IP, readOnlyPort, time.Minute)); err == nil {
		_ = conn.Close(ctx)
		t.Error("a failed reload opened the read-only port")
	}

	reloadAll(entry(second, ""), readOnly)
	await.True(t, "a member holds the new address", func() bool { return len(hostsWith(t, in, second)) == 1 })
	onSecond, reader := dial(ctx, t, in, second, rig.ProxyPort), dial(ctx, t, in, in.VIP, readOnlyPort)

	marker := hostsWith(t, in, second)[0].SocketDir + "/up"
	reloadAll(entry(second, ", up: [/usr/bin/touch, "+marker+"], check: ["+strings.TrimSuffix(in.VIP, "100")+"50"+"]"), readOnly)
	await.True(t, "the new up command has run", func() bool { _, err := os.Stat(marker); return err == nil })
	works("the session on the changed address", onSecond)

	reloadAll("", "")
	await.True(t, "the removed address is gone", func() bool { return len(hostsWith(t, in, second)) == 0 })
	if _, err := onSecond.PgConn().ReceiveMessage(ctx); err == nil || !strings.Contains(err.Error(), "57P01") {
		t.Errorf("the session on the removed address got %v", err)
	}
	works("the session on the closed port", reader)
	works("the session on the first address", bystander)
}

// TestResponseFromARemovedAddress checks that a client still gets the response that it is waiting for when its
// address has left the interface. A client that reconnects during a move would otherwise wait forever. A down
// command that blocks keeps the address away, without ending the session.
func TestResponseFromARemovedAddress(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	in := start(ctx, t, rig.Options{Servers: 1})
	h := in.Hosts[0]
	waiting, blocker := dial(ctx, t, in, in.VIP, rig.ProxyPort), dial(ctx, t, in, h.IP, rig.ProxyPort)
	if _, err := blocker.Exec(ctx, "BEGIN; SELECT pg_advisory_xact_lock(1)"); err != nil {
		t.Fatal(err)
	}
	response := waiting.PgConn().Exec(ctx, "SELECT pg_advisory_xact_lock(1)")
	data, err := os.ReadFile(h.Config)
	if err != nil {
		t.Fatal(err)
	}
	for _, keys := range []string{", down: [/bin/sleep, '9']", ""} {
		text := strings.Replace(string(data), "interface: eth0", "interface: eth0"+keys, 1)
		if err := os.WriteFile(h.Config, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		if out, err := h.PCP(ctx, "reload"); err != nil {
			t.Fatal(out, err)
		}
		if keys != "" {
			await.True(t, "the address is acquired again", func() bool {
				log, err := os.ReadFile(h.MemberLog)
				return err == nil && strings.Count(string(log), "virtual IP acquired") == 2
			})
		}
	}
	await.True(t, "the address is released", func() bool { return len(hostsWith(t, in, in.VIP)) == 0 })
	if _, err := blocker.Exec(ctx, "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := response.Close(); err != nil || len(hostsWith(t, in, in.VIP)) > 0 {
		t.Errorf("the response did not arrive while the address was away: %v", err)
	}
}
