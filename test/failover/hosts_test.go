package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// writeSteadily commits on one connection until the returned function is called. Any error fails the test.
func (p *pair) writeSteadily() (stop func()) {
	p.t.Helper()
	conn, err := pgx.ConnectConfig(p.t.Context(), p.ClientConfig(p.VIP, rig.ProxyPort, time.Minute))
	p.must(err)
	stopping, done := make(chan struct{}), make(chan error, 1)
	var longest time.Duration
	go func() {
		defer conn.Close(context.Background())
		for {
			began := time.Now()
			_, err := conn.Exec(p.t.Context(), "SELECT txid_current(), pg_logical_emit_message(true, 'test', '')")
			if longest = max(longest, time.Since(began)); err != nil {
				done <- err
				return
			}
			select {
			case <-stopping:
				done <- nil
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
	return func() {
		p.t.Helper()
		close(stopping)
		p.must(<-done)
		p.t.Logf("the longest commit took %v", longest)
	}
}

func (p *pair) edit(h *rig.Host, pattern, replacement string) {
	p.t.Helper()
	text, err := os.ReadFile(h.Config)
	p.must(err)
	p.must(os.WriteFile(h.Config, regexp.MustCompile(pattern).ReplaceAll(text, []byte(replacement)), 0o644))
}

// consistsOf waits until each of the hosts uses exactly their servers, and reports no problem or difference.
func (p *pair) consistsOf(hosts ...*rig.Host) {
	p.t.Helper()
	await.Until(p.t, "the backends", func(ctx context.Context) error {
		nodes, err := p.Nodes(ctx)
		if err == nil && len(nodes) != len(hosts) {
			return fmt.Errorf("the backends are %v", nodes)
		}
		return err
	})
	if len(hosts) == 1 {
		return // status reports that no standby confirms commits
	}
	for _, h := range hosts {
		await.Until(p.t, "no problem on "+h.Name, func(ctx context.Context) error {
			out, err := h.PCP(ctx, "status")
			if err == nil && (strings.Contains(out, "restart") || strings.Contains(out, "file")) {
				return errors.New(out)
			}
			return err
		})
	}
}

func (p *pair) add(h *rig.Host) {
	p.t.Helper()
	p.startNew(h)
	p.order(p.h1, "watchdog", "add", h.Name, h.IP+":9000")
}

// startNew starts a member and waits until it can be added. Its operator API responds before its watchdog listens.
func (p *pair) startNew(h *rig.Host) {
	p.t.Helper()
	p.must(h.StartMember())
	p.says(h, "watchdog", h.Name)
	await.Until(p.t, "the watchdog of "+h.Name+" listens", func(ctx context.Context) error {
		conn, err := h.Net.DialContext(ctx, "tcp", h.MemberAddress())
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// remove removes a host, and waits until the other hosts have dropped its replication slots.
func (p *pair) remove(h *rig.Host, others ...*rig.Host) {
	p.t.Helper()
	p.must(h.StopMember(p.t.Context()))
	p.order(others[0], "watchdog", "remove", h.Name, "--yes")
	p.must(h.StopServer(p.t.Context(), "fast"))
	p.consistsOf(others...)
	for _, o := range others {
		await.Until(p.t, "no slot on "+o.Name, func(ctx context.Context) error {
			n, err := o.Query(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE '%"+h.Name+"%'")
			if err == nil && n != "0" {
				return errors.New("the slot exists")
			}
			return err
		})
	}
}

// TestHostsDescribeThemselves grows and shrinks a cluster whose files each list only their own host.
func TestHostsDescribeThemselves(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 4, OwnHostOnly: true, Watchdog: pairWatchdog, Sections: synchronousFailover("on")})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	h3, h4 := in.Hosts[2], in.Hosts[3]
	await.Until(p.t, "a table", func(ctx context.Context) error {
		return p.exec(ctx, "CREATE TABLE IF NOT EXISTS taken (n int PRIMARY KEY)")
	})
	stop := p.writeSteadily()
	for i, h := range in.Hosts[1:] {
		p.add(h)
		p.consistsOf(in.Hosts[:i+2]...)
	}
	p.edit(h3, "weight: 1", "weight: 7")
	p.says(p.h2, "events", "weight 1 -> 7")
	p.refused(p.h2, "host of the primary", "watchdog", "remove", "h1", "--yes")
	p.remove(h4, p.h1, p.h2, h3)
	stop()

	for _, h := range in.Hosts[:3] {
		p.must(h.KillMember())
		<-h.MemberEnded()
	}
	p.must(errors.Join(p.h1.DeleteMemberData(), p.h1.StartMember(), p.h2.StartMember(), h3.StartMember()))
	p.writes()
	p.consistsOf(p.h1, p.h2, h3)
	if out, err := p.h1.PCP(t.Context(), "events"); err != nil || regexp.MustCompile(`h[123]\W+removed`).MatchString(out) {
		t.Fatalf("the restart has removed a backend (%v):\n%s", err, out)
	}

	p.remove(h3, p.h1, p.h2)
	p.whole(p.h1)
	p.must(powerOff(p.h1))
	p.says(p.h2, "status", "HAS NO MAJORITY")
	p.order(p.h2, "takeover", "--yes", "--accept-loss")
	p.writes()
	p.powerOn(p.h1)
	p.whole(p.h2)
	stop = p.writeSteadily()
	p.remove(p.h1, p.h2)
	stop()
	p.writes()
}

// TestHostJoinsCompleteFiles replaces a host of a cluster whose files list all hosts by one that lists only
// itself, and then removes it although the other files still list it.
func TestHostJoinsCompleteFiles(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Watchdog: pairWatchdog, Sections: synchronousFailover("on")})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	h3 := in.Hosts[2]
	p.must(errors.Join(h3.StopMember(t.Context()), h3.DeleteMemberData()))
	p.order(p.h1, "watchdog", "remove", "h3", "--yes")
	for _, h := range in.Hosts[:2] {
		p.edit(h, `(?m)^ *- \{name: h3, .*\n`, "")
	}
	p.consistsOf(p.h1, p.h2)
	if out, err := p.h1.PCP(t.Context(), "events"); err != nil || strings.Contains(out, "published") {
		t.Fatalf("hosts were published although each file listed each member (%v):\n%s", err, out)
	}
	stop := p.writeSteadily()
	p.edit(h3, `(?m)^ *- \{name: h[12], .*\n`, "")
	p.edit(h3, "  members:", "  bootstrap: false\n  members:")
	p.add(h3)
	p.consistsOf(p.h1, p.h2, h3)
	p.edit(p.h1, "backends:\n", fmt.Sprintf("backends:\n  - {name: h3, address: \"%s:%d\", agent: h3}\n", h3.IP, rig.ServerPort))
	p.order(p.h1, "reload")
	p.remove(h3, p.h1, p.h2)
	stop()
}

// TestInvalidRuleIsReported adds a host while the primary ignores its pg_hba.conf, and then repairs that file.
func TestInvalidRuleIsReported(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 2, OwnHostOnly: true, InitRules: true, Watchdog: pairWatchdog})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	rewrite := func(change func(string) string) {
		t.Helper()
		text, err := os.ReadFile(p.h1.HBAFile())
		p.must(err)
		p.must(os.WriteFile(p.h1.HBAFile(), []byte(change(string(text))), 0o600))
	}
	writeThroughH2 := func(ctx context.Context) error {
		conn, err := pgx.ConnectConfig(ctx, p.ClientConfig(p.h2.IP, rig.ProxyPort, 2*time.Second))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "SELECT txid_current()")
		return err
	}
	// The first line causes only a warning, because the server has no TLS.
	const invalid = "host all all all hunter2\n"
	rewrite(func(old string) string { return "hostssl all nobody all reject\n" + invalid + old })
	p.add(p.h2)
	p.says(p.h2, "status", "h1: the members' lines in pg_hba.conf cannot be updated", "line 2 ")
	if out, _ := p.h2.PCP(t.Context(), "status"); strings.Contains(out, "hunter2") {
		t.Errorf("status quotes the line:\n%s", out)
	}
	if err := writeThroughH2(t.Context()); !strings.Contains(fmt.Sprint(err), "pg_hba.conf") {
		t.Errorf("a client of h2 got %v, want a refusal by the primary", err)
	}
	rewrite(func(old string) string { return strings.Replace(old, invalid, "", 1) })
	await.Until(p.t, "a client of h2 writes", writeThroughH2)
	await.Until(p.t, "h2 sees a healthy cluster", p.h2.Healthy)
	if out, err := p.h2.PCP(t.Context(), "restart", "--dry-run"); err != nil {
		t.Errorf("restart --dry-run: %v, want success despite the warning\n%s", err, out)
	}
}

// TestWitnessJoinsOnOtherNetwork adds a witness that lists only itself and cannot reach the leader's first address.
func TestWitnessJoinsOnOtherNetwork(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 1, Witness: true, Networks: true, OwnHostOnly: true, Watchdog: pairWatchdog})
	p, witness := &pair{Installation: in, t: t, h1: in.Hosts[0]}, in.Host("w1")
	p.startNew(witness)
	p.order(p.h1, "watchdog", "add", witness.Name, witness.MemberAddress(), "--witness")
	p.says(p.h1, "watchdog", " follower ")
}
