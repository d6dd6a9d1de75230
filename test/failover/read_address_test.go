package failover

import (
	"context"
	"errors"
	"flag"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestReadAddress checks that the virtual IP for reads is on a standby's host, moves to another standby if
// that one is detached, and moves to the primary's host if no standby is left. Writes through it must always
// fail.
func TestReadAddress(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*startTimeout)
	defer cancel()
	const address = "10.77.0.101"
	in := start(ctx, t, rig.Options{VIPs: "  - {address: " + address + "/24, interface: eth0, role: standby}\n"})
	holder := func() string {
		names := ""
		for _, h := range in.Servers() {
			if has, err := h.Net.Has(address); err != nil {
				t.Fatal(err)
			} else if has {
				names += h.Name
			}
		}
		return names
	}
	recovers := func() bool {
		t.Helper()
		conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(address, rig.ProxyPort, time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "CREATE TABLE written ()")
		if pe, ok := errors.AsType[*pgconn.PgError](err); !ok || pe.Code != "25006" {
			t.Errorf("a write: %v", err)
		}
		var is bool
		if err := conn.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&is); err != nil {
			t.Fatal(err)
		}
		return is
	}
	first := ""
	await.True(t, "a standby's host has the address", func() bool { first = holder(); return first == "h2" || first == "h3" })
	if !recovers() {
		t.Error("its clients are not on a standby")
	}
	other := map[string]string{"h2": "h3", "h3": "h2"}[first]
	for _, step := range []struct {
		detached, holder string
		recovers         bool
	}{{first, other, true}, {other, "h1", false}} {
		if _, err := in.Host("h1").PCP(ctx, "detach", step.detached); err != nil {
			t.Fatal(err)
		}
		await.True(t, step.holder+" has the address", func() bool { return holder() == step.holder })
		if got := recovers(); got != step.recovers {
			t.Errorf("without %s its clients are on a standby: %t", step.detached, got)
		}
	}
}

// maxStaleness is the maximum age of the data that a reporting query may read: balance.max_lag plus the time
// to detect that a standby exceeds it.
const maxStaleness = 10*time.Second + 5*time.Second

var reportsFor = flag.Duration("reports", 0, "TestReports repeats its faults for this long; 0: each once")

// TestReports runs a reporting client against the virtual IP for reads while servers and members fail. The
// client must see no errors other than closed connections, and no data older than maxStaleness.
func TestReports(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*startTimeout+*reportsFor)
	defer cancel()
	const address = "10.77.0.101"
	in := start(ctx, t, rig.Options{VIPs: "  - {address: " + address + "/24, interface: eth0, role: standby}\n"})
	conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(in.VIP, rig.ProxyPort, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(ctx, "CREATE TABLE beat (at bigint)"); err != nil {
		t.Fatal(err)
	}
	_ = conn.Close(ctx)
	await.True(t, "the standbys have the table", func() bool {
		for _, h := range in.Servers() {
			if _, err := h.QueryApp(ctx, "TABLE beat"); err != nil {
				return false
			}
		}
		return true
	})
	var working sync.WaitGroup
	defer working.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var acked, reports, closed, stalest atomic.Int64
	// repeat calls each periodically on a connection to ip, and reconnects after an error.
	repeat := func(ip string, each func(*pgx.Conn) error) {
		working.Go(func() {
			pace := time.NewTicker(50 * time.Millisecond)
			defer pace.Stop()
			for ; ctx.Err() == nil; <-pace.C {
				conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(ip, rig.ProxyPort, 2*time.Second))
				if _, said := errors.AsType[*pgconn.PgError](err); said && ip == address {
					t.Errorf("a login for reports: %v", err)
				}
				for ; err == nil && ctx.Err() == nil; <-pace.C {
					err = each(conn)
				}
				if conn != nil {
					_ = conn.Close(context.WithoutCancel(ctx))
				}
			}
		})
	}
	repeat(in.VIP, func(conn *pgx.Conn) error {
		now := time.Now().UnixMilli()
		_, err := conn.Exec(ctx, "INSERT INTO beat VALUES ($1)", now)
		if err == nil {
			acked.Store(now)
		}
		return err
	})
	repeat(address, func(conn *pgx.Conn) error {
		before := acked.Load()
		var last int64
		within, done := context.WithTimeout(ctx, 5*time.Second) // a frozen host never responds
		defer done()
		err := conn.QueryRow(within, "SELECT coalesce(max(at), 0) FROM beat").Scan(&last)
		switch pe, said := errors.AsType[*pgconn.PgError](err); {
		case ctx.Err() != nil:
		case said && pe.Severity != "FATAL":
			t.Errorf("a report: %v", err)
		case err != nil:
			closed.Add(1)
			t.Logf("a connection is closed: %v", err)
		default:
			reports.Add(1)
			stalest.Store(max(stalest.Load(), before-last))
		}
		return err
	})

	reader := func() *rig.Host {
		for _, h := range in.Servers() {
			if has, err := h.Net.Has(address); err == nil && has {
				return h
			}
		}
		return in.Servers()[0]
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	faults := []struct {
		name string
		do   func()
	}{
		{"its server is killed", func() { must(reader().KillServer()) }},
		{"its server does not replay", func() {
			h := reader()
			must(h.Exec(ctx, "SELECT pg_wal_replay_pause()"))
			from := time.Now()
			await.True(t, "it is too late", func() bool { return time.Since(from) > maxStaleness+5*time.Second })
			must(h.Exec(ctx, "SELECT pg_wal_replay_resume()"))
		}},
		{"its pgproxy is killed", func() {
			h := reader()
			must(h.KillMember())
			<-h.MemberEnded()
			must(h.StartMember())
		}},
		{"its host is cut off", func() {
			h := reader()
			must(h.Net.Cut())
			await.True(t, "another host has the address", func() bool {
				has, err := h.Net.Has(address)
				return err == nil && !has && reader() != h
			})
			must(h.Net.Heal())
		}},
		{"its server is promoted", func() {
			h := reader()
			await.True(t, "it is promoted", func() bool { // the command is refused until all members are back
				_, err := h.PCP(ctx, "promote", h.Name)
				is, _ := h.Query(ctx, "SELECT NOT pg_is_in_recovery()")
				return err == nil || is == "t"
			})
		}},
		{"the primary is killed", func() {
			for _, h := range in.Servers() {
				if is, err := h.Query(ctx, "SELECT NOT pg_is_in_recovery()"); err == nil && is == "t" {
					must(h.KillServer())
				}
			}
		}},
	}
	await.True(t, "reports begin", func() bool { return reports.Load() > 0 })
	for i, began := 0, time.Now(); i < len(faults) || time.Since(began) < *reportsFor; i++ {
		fault, served := faults[i%len(faults)], reports.Load()
		fault.do()
		must(in.AwaitReady(ctx))
		await.True(t, "reports go on", func() bool { return reports.Load() > served+10 })
		t.Logf("fault %d, %s: %s has the address; %d reports, %d connections closed, %d ms old at most",
			i+1, fault.name, reader().Name, reports.Load(), closed.Load(), stalest.Load())
		if missed := stalest.Load(); missed > maxStaleness.Milliseconds() {
			t.Fatalf("a report misses the last %d ms", missed)
		}
	}
	stop()
}
