package member

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// NoteMark precedes a result of CheckServers that needs no action. Only the name of a cluster can stand before it.
const NoteMark = "note: "

// serverRuleWarnings compares pgproxy's client rules with those of a server on this host. It returns nothing for another
// server, or if the monitor role or this user may not read the server's rules.
func serverRuleWarnings(ctx context.Context, cfg *configs.Config, name string, conn *pgconn.PgConn) []string {
	from, to := halfopen.AddrOf(conn.Conn().LocalAddr()), halfopen.AddrOf(conn.Conn().RemoteAddr())
	remote := func(address string) bool {
		host, _, err := net.SplitHostPort(address)
		ip, _ := netip.ParseAddr(host) // a host name yields the zero Addr, which is not a loopback address
		return err == nil && host != "localhost" && !ip.IsLoopback()
	}
	if from != to && !to.IsLoopback() || cfg.Witness() || !remote(cfg.Listen.Address) && !remote(cfg.Listen.ReadOnly) && cfg.Listen.ProxyProtocol == "" {
		return nil
	}
	r := conn.ExecParams(ctx, "SELECT current_setting('hba_file'), coalesce((SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), false)", nil, nil, nil, nil).Read()
	if r.Err != nil || len(r.Rows) != 1 {
		return nil
	}
	file := string(r.Rows[0][0])
	text, err := inputlimit.ReadFile(file, inputlimit.MaxFile)
	if err != nil {
		return nil
	}
	via := auth.ConnInfo{Local: conn.Conn().LocalAddr().Network() == "unix", Remote: from, TLS: string(r.Rows[0][1]) == "t"}
	return compareRules(ctx, cfg, name, file, string(text), via)
}

// compareRules returns a warning if pgproxy admits a client that the rules in text refuse. It returns a note instead if the
// operator has asked for that, with auth.networks or by setting up a cluster on a server that admitted no other host.
func compareRules(ctx context.Context, cfg *configs.Config, name, file, text string, via auth.ConnInfo) []string {
	read := func(text string) (*auth.HBA, error) {
		lines, err := auth.ReadLines(strings.NewReader(text), file)
		if err != nil {
			return nil, err
		}
		return auth.ServerRules(lines)
	}
	ours, err := cfg.Auth.Rules(ownRoles(cfg)...)
	if err != nil {
		return nil // The check of the file has reported it.
	}
	theirs, err := read(text)
	if err != nil {
		return []string{fmt.Sprintf("%s: cannot compare pgproxy's client rules with those in %s: %s", name, file, reasonOf(err))}
	}
	before, block, after, _ := hbablock.Cut(text)
	own, err := read(before + after)
	byInit := len(block) > 0 && err == nil && cfg.Auth.BuiltIn() && !own.NamesOtherHosts()
	listed, _ := cfg.Auth.Networks.ParseOrAll() // Rules has parsed them.
	everywhere := slices.Contains(strings.Fields(string(cfg.Auth.Networks)), "all")
	wanted := func(a netip.Addr) bool { return !everywhere && (byInit || contains(listed, a)) }
	offers := func(c auth.ConnInfo) bool {
		t := cfg.Listen.TLS
		return c.TLS && t.HasCertificate() && t.Mode != admission.TLSDisable || !c.TLS && t.Mode != admission.TLSRequire
	}
	describe := func(c auth.ConnInfo) string {
		return fmt.Sprintf("%s: pgproxy admits clients that %s refuses, such as the role %q to the database %q from %s %s TLS",
			name, file, c.User, c.Database, c.Remote, map[bool]string{true: "with", false: "without"}[c.TLS])
	}
	if c, found := ours.Wider(ctx, theirs, via, func(c auth.ConnInfo) bool { return offers(c) && !wanted(c.Remote) }); found {
		return []string{describe(c) + "; the server sees only pgproxy's address, so put its restrictions into auth.hba_file"}
	}
	if c, found := ours.Wider(ctx, theirs, via, offers); found {
		return []string{NoteMark + describe(c) + ", because that address is in a member's network or in auth.networks"}
	}
	return nil
}
