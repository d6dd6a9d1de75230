package failover

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// startBlockable starts three hosts with the primary h1. h2 has replayed a first row.
func startBlockable(t *testing.T, sections string) *pair {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Sections: sections})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	await.Until(t, "a table", func(ctx context.Context) error {
		return p.exec(ctx, "CREATE TABLE IF NOT EXISTS taken (n int PRIMARY KEY)")
	})
	p.writes()
	p.awaitReplay()
	return p
}

// awaitReplay waits until h2 has all rows of writes.
func (p *pair) awaitReplay() {
	p.t.Helper()
	await.Until(p.t, "h2 has the rows", func(ctx context.Context) error {
		rows, _ := p.h2.QueryApp(ctx, "SELECT count(*) FROM taken") // The table may not exist yet.
		return await.Equal(rows, strconv.Itoa(p.rows))
	})
}

// filter applies rules of nftables to the packets that h1 receives from other hosts.
func (p *pair) filter(rules string) {
	p.t.Helper()
	p.filterAt("input", "iif lo accept\n"+rules)
}

// filterAt applies rules of nftables at a hook of h1.
func (p *pair) filterAt(hook, rules string) {
	p.t.Helper()
	nft := p.h1.Net.Command(p.t.Context(), "nft", "-f", "-")
	nft.Stdin = strings.NewReader("table inet fault {\nchain at_" + hook + " {\ntype filter hook " + hook + " priority 0\n" + rules + "\n}\n}\n")
	if out, err := nft.CombinedOutput(); err != nil {
		p.t.Fatalf("nft: %v: %s", err, out)
	}
}

// blockByHand lets h1 have the virtual IP, turns automatic failover off, and waits until status names the effect of a rule.
func (p *pair) blockByHand(rule, cause string) {
	p.t.Helper()
	p.order(p.h2, "failover", "off")
	p.order(p.h2, "vip", "move", p.VIP, "h1", "--if-needed")
	p.filter(rule)
	p.says(p.h2, "status", "member h2: "+cause, "member h3: "+cause)
}

func TestPromoteAwayFromFirewall(t *testing.T) {
	p := startBlockable(t, "")
	p.blockByHand("tcp flags & (syn | ack) == syn drop", "its open connections work, but it cannot open a new one to member h1")
	p.order(p.h2, "vip", "move", p.VIP, "h2", "--if-needed")
	p.says(p.h2, "status", p.VIP+"/24 on h2")
	p.refused(p.h2, "blocks new connections", "vip", "move", p.VIP, "h1")

	// The command would wait a minute for h1 to be seen streaming.
	ctx, interrupt := context.WithCancel(t.Context())
	var command sync.WaitGroup
	defer command.Wait()
	defer interrupt()
	command.Go(func() {
		out, err := p.h2.PCP(ctx, "promote", "h2", "--yes")
		t.Logf("promote: %v\n%s", err, out)
	})
	p.says(p.h2, "status", "primary h2")
	p.writes()
}

func TestPromoteWithoutLargePackets(t *testing.T) {
	p := startBlockable(t, "")
	p.blockByHand("meta length > 1000 drop", "small packets pass")
	p.says(p.h2, "status", "member h1 is lost", "failover is off")
	p.refused(p.h2, "large packets", "promote", "h2", "--yes")
	p.order(p.h2, "failover", "on")
	p.writes()
}

// TestPoolOfForgottenConnections fills a pool with connections that wait for a response, which a firewall drops.
func TestPoolOfForgottenConnections(t *testing.T) {
	const size = 2
	p := startBlockable(t, fmt.Sprintf("pool: {mode: transaction, size: %d}\n", size))
	p.order(p.h2, "vip", "move", p.VIP, "h2", "--if-needed")
	p.says(p.h2, "status", p.VIP+"/24 on h2")
	var clients []*pgx.Conn
	for range size {
		conn, err := pgx.ConnectConfig(t.Context(), p.ClientConfig(p.h2.IP, rig.ProxyPort, time.Minute))
		p.must(err)
		defer conn.PgConn().Conn().Close()
		_, err = conn.Exec(t.Context(), "BEGIN; SELECT txid_current()")
		p.must(err)
		clients = append(clients, conn)
	}
	p.filter("tcp flags & syn == syn ct mark set 1\nmeta l4proto tcp ct mark != 1 drop")
	began := time.Now()
	for _, conn := range clients {
		_, err := conn.PgConn().Conn().Write(pgwire.AppendQuery(nil, "SELECT txid_current()"))
		p.must(err)
	}
	p.writes()
	t.Logf("a new client has committed after %v", time.Since(began))
	p.awaitReplay()
	if took := time.Since(began); took > 30*time.Second {
		t.Errorf("the standby has a new client's row after %v, want at most 30s", took)
	}
	p.says(p.h2, "status", "primary h1")
}

// TestBlockedMemberKeepsItsPrimary drops large packets only on the members' port of the primary's host, and then on all ports.
func TestBlockedMemberKeepsItsPrimary(t *testing.T) {
	p := startBlockable(t, "")
	const onMembersPort = "tcp dport 9000 meta length > 1000 drop\ntcp sport 9000 meta length > 1000 drop"
	p.filter(onMembersPort)
	p.filterAt("output", onMembersPort)
	p.says(p.h2, "status", "member h2: small packets pass", "member h3: small packets pass")
	// The leader's verdict takes up to 13 s, and a demotion 10 s.
	for began := time.Now(); time.Since(began) < 20*time.Second; {
		p.writes()
	}
	if events, err := p.h2.PCP(t.Context(), "events"); err != nil || strings.Contains(events, "over begins") {
		t.Fatalf("the events are (%v)\n%s\nwant no change of the primary", err, events)
	}
	p.says(p.h2, "status", "primary h1")
	p.filter("meta length > 1000 drop")
	p.says(p.h2, "events", "large packets do not pass")
	await.Until(t, "another primary", func(ctx context.Context) error {
		out, _ := p.h2.PCP(ctx, "status") // It fails while the cluster has a problem.
		return await.Equal(strings.Contains(out, "primary h2") || strings.Contains(out, "primary h3"), true)
	})
	p.writes()
}
