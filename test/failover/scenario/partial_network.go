package scenario

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

// hostFilters has the nftables rules of each fault of a host's network, for the chains "in" and "out". The loopback
// interface is exempt.
var hostFilters = map[string][]string{
	"large-in-dropped":    {"in meta length > 1000 drop"},
	"large-out-dropped":   {"out meta length > 1000 drop"},
	"new-in-dropped":      {"in tcp flags & (syn | ack) == syn drop"},
	"new-in-rejected":     {"in tcp flags & (syn | ack) == syn reject with icmpx admin-prohibited"},
	"new-5432-dropped":    {"in tcp dport 5432 tcp flags & (syn | ack) == syn drop"},
	"new-5432-rejected":   {"in tcp dport 5432 tcp flags & (syn | ack) == syn reject with tcp reset"},
	"new-out-dropped":     {"out tcp flags & (syn | ack) == syn drop"},
	"established-dropped": {"in tcp flags & syn == 0 drop"},
	"open-forgotten":      {"in tcp flags & syn == syn ct mark set 1", "in meta l4proto tcp ct mark != 1 drop"},
	"open-reset":          {"in tcp flags & syn == syn ct mark set 1", "in meta l4proto tcp ct mark != 1 reject with tcp reset"},
	"packets-share-lost":  {"in numgen random mod 100 < 3 drop", "out numgen random mod 100 < 3 drop"},
}

// breakNetwork causes a fault of the kind partial.Network.
func breakNetwork(ctx context.Context, h *rig.Host, f partial.Fault) (repair, error) {
	const setPorts = "cat >/proc/sys/net/ipv4/ip_local_port_range"
	switch f.Part {
	case partial.Bandwidth:
		return func(context.Context) error { return h.Net.Throttle(0) }, h.Net.Throttle(10_000)
	case partial.LocalPorts: // The range has only the port on which the member listens.
		return func(ctx context.Context) error { return shellOn(ctx, h, setPorts, "32768 60999") }, shellOn(ctx, h, setPorts, partial.MembersPort+" "+partial.MembersPort)
	}
	rules := `add table inet fault
add chain inet fault in { type filter hook input priority 0; }
add chain inet fault out { type filter hook output priority 0; }
add rule inet fault in iif lo accept
add rule inet fault out oif lo accept
`
	for _, rule := range hostFilters[f.Part+"-"+f.How] {
		rules += "add rule inet fault " + rule + "\n"
	}
	if !strings.Contains(rules, " drop\n") && !strings.Contains(rules, " reject ") {
		return nil, fmt.Errorf("the fault %s has no rules", f)
	}
	return func(ctx context.Context) error { return shellOn(ctx, h, "nft delete table inet fault", "") }, shellOn(ctx, h, "nft -f -", rules)
}

// shellOn runs a shell command in the network of a host.
func shellOn(ctx context.Context, h *rig.Host, command, input string) error {
	cmd := h.Net.Command(ctx, "sh", "-c", command)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, out)
	}
	return nil
}

// demanding returns a Connect that fails unless a new client could do its work. It needs a server connection that no
// pool has, commits a large message and reads a large row.
func demanding(connect ledger.Connect) ledger.Connect {
	var large string
	for len(large) < 20_000 { // Random text is not compressed.
		large += rand.Text()
	}
	exec := func(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
		ctx, cancel := context.WithTimeout(ctx, partial.WriterTimeout)
		defer cancel()
		_, err := conn.Exec(ctx, sql, args...)
		return err
	}
	return func(ctx context.Context) (*pgx.Conn, error) {
		if conn, err := connect(ctx); err == nil { // This takes a connection out of the pool, and so always fails.
			_ = exec(ctx, conn, "SELECT pg_terminate_backend(pg_backend_pid())")
			ledger.HangUp(conn)
		}
		conn, err := connect(ctx)
		if err != nil {
			return nil, err
		}
		err = exec(ctx, conn, "SELECT pg_logical_emit_message(true, 'large', $1::text)", large)
		if err == nil {
			err = exec(ctx, conn, "SELECT $1::text", large)
		}
		if err != nil {
			ledger.HangUp(conn)
			return nil, err
		}
		return conn, nil
	}
}
