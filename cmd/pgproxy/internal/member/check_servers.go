package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// NoticePrefix begins each warning of pgproxy check about an entry of clusters. The name of the cluster follows.
const NoticePrefix = "cluster "

// CheckServers probes the servers, and tries the logins whose passwords are in pgproxy's files. If the file has an
// agent, it checks that this host's server meets the prerequisites for a failover. It does so in every
// failover.mode, because a migration runs the check before it hands the servers to pgproxy. It returns the
// warnings. If pgproxy is running, it omits those about Patroni, because a running pgproxy reports them.
func CheckServers(parent context.Context, cfg *configs.Config, running bool, timeout time.Duration) []string {
	var asking sync.WaitGroup
	var fence []string
	asking.Go(func() { fence = checkFenceDevice(parent, cfg, timeout) })
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()
	main := sync.OnceValue(func() checkedServers {
		return checkCluster(ctx, cfg, clientLoginsOf(cfg, configs.MainCluster), running)
	})
	others := make([][]string, len(cfg.Clusters))
	asking.Go(func() { main() })
	for i := range cfg.Clusters {
		c := &cfg.Clusters[i]
		asking.Go(func() {
			others[i] = prefixed(NoticePrefix+c.Name, checkCluster(ctx, cfg.ForCluster(c), clientLoginsOf(cfg, c.Name), running).warnings)
		})
	}
	lacks := missingPrerequisites(ctx, cfg, func() map[string]cluster.Observation { return main().identified })
	asking.Wait()
	return slices.Concat(main().warnings, lacks, fence, slices.Concat(others...))
}

// checkCluster checks one cluster's Patroni and servers.
func checkCluster(ctx context.Context, cfg *configs.Config, clients clientLogins, running bool) checkedServers {
	cfg, notices := checkPatroni(ctx, cfg)
	if running {
		notices = nil
	}
	checked := checkBackends(ctx, cfg, clients)
	checked.warnings = slices.Concat(notices, clients.warnings, checked.warnings)
	return checked
}

// checkedServers is the result of the logins to the servers of one cluster.
type checkedServers struct {
	warnings   []string
	identified map[string]cluster.Observation // the backends that have a replication_address, by name
}

// checkBackends checks all servers of a cluster concurrently.
func checkBackends(ctx context.Context, cfg *configs.Config, clients clientLogins) checkedServers {
	password, err := readSecret("monitor.password_file", cfg.Monitor.PasswordFile)
	if err != nil {
		return checkedServers{warnings: []string{err.Error()}}
	}
	rules, err := backend.NewRules(backend.Config{
		TLS: cfg.BackendTLS, Monitor: cfg.Monitor, MonitorPassword: password, PasswordFile: cfg.Auth.PasswordFile,
		AuthQuery: cfg.Auth.Query, AuthDatabase: cfg.Auth.Database, UserFile: cfg.Auth.UserFile, UserFileOnly: cfg.Auth.UserFileOnly,
	})
	if err != nil {
		return checkedServers{warnings: []string{err.Error()}}
	}
	servers := backend.New(rules, backend.Deps{
		Dial: new(net.Dialer).DialContext, BelowTLS: func(raw net.Conn) net.Conn { return raw }, Log: slog.New(slog.DiscardHandler),
		MakeRoom: func(string, auth.AccountName, string, string) bool { return false },
	})
	all, found := make([][]string, len(cfg.Backends)), make([]cluster.Observation, len(cfg.Backends))
	var asking sync.WaitGroup
	for i, b := range cfg.Backends {
		asking.Go(func() { all[i], found[i] = checkBackend(ctx, cfg, servers, b, clients) })
	}
	excluded := exclusionWarnings(ctx, cfg.Backends, servers)
	asking.Wait()
	all = append(all, excluded, onlyStandbysWarnings(cfg, found))
	checked := checkedServers{warnings: slices.Compact(slices.Sorted(slices.Values(slices.Concat(all...)))), identified: map[string]cluster.Observation{}}
	for i, b := range cfg.Backends {
		checked.identified[b.Name] = found[i]
	}
	return checked
}

// checkBackend returns the warnings about one server. It also returns the role of a standby, and identifies a server that has a
// replication_address.
func checkBackend(ctx context.Context, cfg *configs.Config, servers *backend.Connector, b proxy.BackendConfig, clients clientLogins) (warnings []string, found cluster.Observation) {
	probeConfig := func(string) (*pgconn.Config, error) { return servers.ProbeConfig(b.Address) }
	var conn *pgconn.PgConn
	config, err := probeConfig(b.Name)
	if err == nil {
		conn, err = pgconn.ConnectConfig(ctx, config)
	}
	if err != nil {
		return loginWarnings(b, err), found
	}
	defer conn.Close(ctx)
	if text := agent.TooOld(b.Name, conn); text != "" {
		return []string{text}, found // all other warnings would follow from this one
	}
	if b.ReplicationAddress != "" {
		found, _ = agent.Identify(ctx, conn) // after an error, the addresses are not compared
	}
	if results, err := conn.Exec(ctx, "SELECT WHERE pg_catalog.pg_is_in_recovery()").ReadAll(); err == nil && results[0].CommandTag.RowsAffected() > 0 {
		found.Role = cluster.RoleStandby
	}
	if warnings, err = servers.MissingPrivileges(ctx, b.Address); err != nil {
		warnings = append(warnings, fmt.Sprintf("%s: cannot check the monitor role: %s", b.Name, reasonOf(err)))
	}
	warnings = append(warnings, policyWarnings(b.Name, conn.ParameterStatus("server_version"))...)
	warnings = append(warnings, serverRuleWarnings(ctx, cfg, b.Name, conn)...)
	unusable := probeWarnings(ctx, cfg, b.Name, probeConfig)
	if warnings = append(warnings, unusable...); len(unusable) == 0 {
		warnings = append(warnings, feedbackWarnings(ctx, cfg, b, conn)...)
	}
	return append(warnings, servers.TryLogins(ctx, cluster.Backend{Name: b.Name, Address: b.Address}, clients.fixed, clients.ownRoles)...), found
}

// policyWarnings reports a server_version with CVE-2024-10976. In transaction mode, clients with different roles share
// prepared statements, so the bug can show one client the rows of another.
func policyWarnings(name, version string) []string {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	fixed := map[int]int{13: 17, 14: 14, 15: 9, 16: 5, 17: 1}[major]
	if err != nil || minor >= fixed {
		return nil
	}
	return []string{fmt.Sprintf("%s: in PostgreSQL %d.%d, a prepared statement can keep the row security policy of another role (CVE-2024-10976); update to %d.%d or later",
		name, major, minor, major, fixed)}
}

// loginWarnings describes a failed login of the monitor role.
func loginWarnings(b proxy.BackendConfig, err error) []string {
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		return []string{fmt.Sprintf("%s: the server refuses the monitor role: %s", b.Name, reasonOf(err))}
	}
	if b.Storage != "" && errors.Is(err, syscall.ECONNREFUSED) {
		return nil // only one of the hosts of a DRBD disk runs a server
	}
	return []string{fmt.Sprintf("%s: cannot log in to %s as the monitor role: %s", b.Name, b.Address, reasonOf(err))}
}

// reasonOf returns the server's message in err, or else the text of err on one line.
func reasonOf(err error) string {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		return cleantext.Message(refusal.Message)
	}
	text := strings.Join(strings.Fields(err.Error()), " ")
	if _, reason, ok := strings.Cut(text, "AfterNetConnect failed: "); ok { // pgconn's name for TLS and authentication
		return reason
	}
	return text
}

func missingPrerequisites(ctx context.Context, cfg *configs.Config, identified func() map[string]cluster.Observation) []string {
	local := slices.IndexFunc(cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent == cfg.Name })
	if cfg.Agent == nil || local < 0 {
		return nil
	}
	password, err := readSecret("agent.replication.password_file", cfg.Agent.Replication.PasswordFile)
	if err != nil {
		return []string{err.Error()}
	}
	backends := make([]cluster.Backend, len(cfg.Backends))
	for i, b := range cfg.Backends {
		backends[i] = cluster.Backend{Name: b.Name, Address: b.Address, Agent: b.Agent, Storage: b.Storage}
	}
	active := newActiveConfig(cfg)
	servers := agent.Servers{Backends: backends, ReplicationAddress: active.replicationAddress, Identified: identified}
	notices, err := agent.Missing(ctx, *cfg.Agent, cfg.Backends[local].Name, password, servers, active.agent())
	if err != nil {
		notices = append(notices, fmt.Sprintf("cannot check the failover prerequisites of the local server: %v", err))
	}
	return notices
}
