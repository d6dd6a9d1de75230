package failover

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// pairWatchdog has shorter timers than steadyWatchdog, because a takeover waits for several leases.
const pairWatchdog = "heartbeat: 500ms\nlease: 2s\n"

// pair is a cluster of two hosts without a witness.
type pair struct {
	*installation.Installation
	t      *testing.T
	h1, h2 *rig.Host
	rows   int // number of acknowledged rows
}

func startPair(t *testing.T, synchronous, watchdog string) *pair {
	t.Helper()
	return startPairWith(t, synchronous, watchdog, func(*pair) {})
}

// startPairWith is like startPair, but calls started before it waits for a cluster without problems.
func startPairWith(t *testing.T, synchronous, watchdog string, started func(*pair)) *pair {
	t.Helper()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 2, Watchdog: pairWatchdog + watchdog, Sections: synchronousFailover(synchronous)})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	started(p)
	p.whole(p.h1)
	await.Until(p.t, "a table", func(ctx context.Context) error {
		return p.exec(ctx, "CREATE TABLE IF NOT EXISTS taken (n int PRIMARY KEY)")
	})
	p.writes()
	return p
}

func (p *pair) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

// says waits until the output of a query on h contains all texts.
func (p *pair) says(h *rig.Host, verb string, texts ...string) {
	p.t.Helper()
	await.Until(p.t, verb+" on "+h.Name, func(ctx context.Context) error {
		got, _ := h.PCP(ctx, verb) // status fails if there is a problem
		for _, text := range texts {
			if !strings.Contains(got, text) {
				return fmt.Errorf("no %q in:\n%s", text, got)
			}
		}
		return nil
	}, sparingly)
}

// whole waits until the cluster is healthy with a second member, and the standby is synchronous.
func (p *pair) whole(h *rig.Host) {
	p.t.Helper()
	p.says(h, "watchdog", " follower ")
	p.says(h, "nodes", " sync ")
	await.Until(p.t, h.Name+" sees a healthy cluster", h.Healthy)
}

// exec runs sql through the virtual IP.
func (p *pair) exec(ctx context.Context, sql string) error {
	conn, err := pgx.ConnectConfig(ctx, p.ClientConfig(p.VIP, rig.ProxyPort, 2*time.Second))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, sql)
	return err
}

// writes waits until a client commits a new row, and checks that all earlier rows exist.
func (p *pair) writes() {
	p.t.Helper()
	p.rows++
	await.Until(p.t, "a commit", func(ctx context.Context) error {
		return p.exec(ctx, fmt.Sprintf(`DO $$BEGIN INSERT INTO taken VALUES (%d) ON CONFLICT DO NOTHING;
			ASSERT (SELECT count(*) FROM taken) = %[1]d, 'rows were lost'; END$$`, p.rows))
	})
}

// powerOff cuts the link of h and kills the processes in its namespace.
func powerOff(h *rig.Host) error {
	cut := h.Net.Cut()
	pids, err := h.Net.Processes()
	return errors.Join(cut, err, pgserver.Signal(pids, syscall.SIGKILL))
}

func (p *pair) powerOn(h *rig.Host) {
	p.t.Helper()
	<-h.MemberEnded()
	p.must(errors.Join(h.Net.Heal(), h.StartMember()))
}

// refused checks that a command fails with the given text.
func (p *pair) refused(h *rig.Host, text string, args ...string) {
	p.t.Helper()
	if out, err := h.PCP(p.t.Context(), args...); err == nil || !strings.Contains(out, text) {
		p.t.Fatalf("%v: want a refusal with %q, got %v:\n%s", args, text, err, out)
	}
}

func (p *pair) order(h *rig.Host, args ...string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), startTimeout)
	defer cancel()
	out, err := h.PCP(ctx, args...)
	p.must(err)
	p.t.Logf("%s: %v\n%s", h.Name, args, out)
}

// TestTakeover loses the primary's host in strict mode. It then stops the standby's member in order, and splits the
// cluster.
func TestTakeover(t *testing.T) {
	t.Parallel()
	p := startPair(t, "strict", "")
	p.refused(p.h2, "has a majority", "takeover", "--yes")
	p.must(powerOff(p.h1))
	p.says(p.h2, "status", "HAS NO MAJORITY", "pgproxy takeover")
	p.refused(p.h2, "Have you switched off h1?", "takeover")
	p.order(p.h2, "takeover", "--yes")
	p.writes()
	p.says(p.h2, "status", "suspended strict")
	p.powerOn(p.h1)
	p.whole(p.h2)
	p.says(p.h1, "history", "failover")
	if testing.Short() {
		return
	}

	p.must(p.h1.StopMember(t.Context()))
	p.says(p.h2, "watchdog", " lost ")
	p.writes()
	p.must(p.h1.StartMember())
	p.whole(p.h2)

	p.must(p.h1.Net.Cut())
	for _, h := range p.Hosts {
		p.says(h, "status", "HAS NO MAJORITY")
		p.order(h, "takeover", "--yes")
	}
	p.writes()
	p.must(p.h1.Net.Heal())
	await.Until(p.t, "both servers are read-only", func(ctx context.Context) error {
		if all := p.Primaries(ctx); len(all) > 0 {
			return fmt.Errorf("%s is a primary", all[0].Name)
		}
		return nil
	})
	p.says(p.h1, "status", "has split")
	p.says(p.h2, "status", "has split")
	p.order(p.h1, "watchdog", "rejoin", "--yes")
	p.writes()
	p.says(p.h2, "nodes", "quarantine")
	p.order(p.h2, "recover", "h1")
	p.whole(p.h2)
	p.writes()
}

// TestTakeoverComparesServers tries a takeover on the standby that lacks an acknowledged row, and then follows the
// advice of its refusal. The primary's host stays on.
func TestTakeoverComparesServers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{
		Servers: 3, Watchdog: pairWatchdog, Sections: synchronousFailover("on"), Priority: map[string]int{"h3": 0}, // h2 is synchronous
	})
	p, h3 := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}, in.Hosts[2]
	p.whole(p.h1)
	await.Until(t, "a table", func(ctx context.Context) error {
		return p.exec(ctx, "CREATE TABLE IF NOT EXISTS taken (n int PRIMARY KEY)")
	})
	p.must(h3.StopProcesses(t.Context(), regexp.MustCompile("walreceiver")))
	p.writes()

	p.must(errors.Join(p.h1.KillMember(), p.h2.KillMember()))
	p.says(h3, "status", "HAS NO MAJORITY")
	refuses := func(text string) {
		t.Helper()
		await.Until(t, "the refusal "+text, func(ctx context.Context) error {
			out, err := h3.PCP(ctx, "takeover", "--yes", "--accept-loss")
			if err == nil {
				return await.Stop(fmt.Errorf("the takeover has succeeded:\n%s", out))
			}
			if !strings.Contains(out, text) {
				return err
			}
			return nil
		})
	}
	refuses("h1 responds as a primary")
	p.must(p.h1.KillServer())
	refuses("h2 has more WAL than h3")

	p.must(h3.KillMember())
	<-p.h2.MemberEnded()
	p.must(p.h2.StartMember())
	p.says(p.h2, "status", "pgproxy takeover on h1")
	p.refused(p.h2, "h1 was the last primary and its host is on", "takeover", "--yes", "--accept-loss")
	p.refused(p.h2, "Have you switched off h1, and stopped pgproxy on h3?", "takeover", "--accept-loss", "--ignore-stopped")
	p.order(p.h2, "takeover", "--yes", "--accept-loss", "--ignore-stopped")
	p.writes()
	p.must(h3.ThawServer())
}
