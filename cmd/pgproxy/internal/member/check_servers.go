package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// NoticePrefix begins each warning of pgproxy check about an entry of clusters. The name of the cluster follows.
const NoticePrefix = "cluster "

// CheckServers checks that the servers accept the monitor role and, if the file has an agent, that this host's
// server meets the prerequisites for a failover. It does so in every failover.mode, because a migration runs
// the check before it hands the servers to pgproxy. It returns the warnings. If pgproxy is running, it omits
// refused logins and Patroni, because a running pgproxy reports those.
func CheckServers(ctx context.Context, cfg *configs.Config, running bool) []string {
	main := sync.OnceValue(func() monitorLogins { return checkCluster(ctx, cfg, running) })
	others := make([][]string, len(cfg.Clusters))
	var asking sync.WaitGroup
	asking.Go(func() { main() })
	for i := range cfg.Clusters {
		c := &cfg.Clusters[i]
		asking.Go(func() {
			others[i] = prefixed(NoticePrefix+c.Name, checkCluster(ctx, cfg.ForCluster(c), running).warnings)
		})
	}
	var fence []string
	asking.Go(func() { fence = checkFenceDevice(ctx, cfg) })
	lacks := missingPrerequisites(ctx, cfg, func() map[string]cluster.Observation { return main().identified })
	asking.Wait()
	return slices.Concat(main().warnings, lacks, fence, slices.Concat(others...))
}

// checkCluster checks one cluster's Patroni and servers.
func checkCluster(ctx context.Context, cfg *configs.Config, running bool) monitorLogins {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	cfg, notices := checkPatroni(ctx, cfg)
	if running {
		notices = nil
	}
	logins := logInAsMonitor(ctx, cfg, running)
	logins.warnings = append(notices, logins.warnings...)
	return logins
}

// monitorLogins is the result of the monitor role's logins to the servers of one cluster.
type monitorLogins struct {
	warnings   []string
	identified map[string]cluster.Observation // the backends that have a replication_address, by name
}

// logInAsMonitor returns a warning for each privilege that the monitor role lacks and, unless pgproxy is running,
// for each server that refuses its login.
func logInAsMonitor(ctx context.Context, cfg *configs.Config, running bool) monitorLogins {
	password, err := readSecret("monitor.password_file", cfg.Monitor.PasswordFile)
	if err != nil {
		return monitorLogins{warnings: []string{err.Error()}}
	}
	rules, err := backend.NewRules(backend.Config{
		TLS: cfg.BackendTLS, Monitor: cfg.Monitor, MonitorPassword: password,
		AuthQuery: cfg.Auth.Query, AuthDatabase: cfg.Auth.Database, UserFile: cfg.Auth.UserFile, UserFileOnly: cfg.Auth.UserFileOnly,
	})
	if err != nil {
		return monitorLogins{warnings: []string{err.Error()}}
	}
	servers := backend.New(rules, backend.Deps{
		Dial: new(net.Dialer).DialContext, BelowTLS: func(raw net.Conn) net.Conn { return raw }, Log: slog.New(slog.DiscardHandler),
	})
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, found := make([][]string, len(cfg.Backends)), make([]cluster.Observation, len(cfg.Backends))
	var asking sync.WaitGroup
	for i, b := range cfg.Backends {
		asking.Go(func() {
			var err error
			all[i], err = servers.MissingPrivileges(ctx, b.Address)
			if refused, ok := errors.AsType[*pgconn.PgError](err); ok && !running {
				all[i] = append(all[i], fmt.Sprintf("%s: the server refuses the monitor role: %s", b.Name, refused.Message))
			}
			config, err := servers.ProbeConfig(b.Address)
			if err != nil {
				return
			}
			conn, err := pgconn.ConnectConfig(ctx, config)
			if err != nil {
				return // the first login has failed in the same way
			}
			defer conn.Close(ctx)
			all[i] = append(all[i], probeWarnings(ctx, cfg, b.Name, conn)...)
			if text := agent.TooOld(b.Name, conn); text != "" {
				all[i] = []string{text} // the other warnings follow from this one
			}
			if b.ReplicationAddress != "" {
				found[i], _ = agent.Identify(ctx, conn) // after an error, the addresses are not compared
			}
		})
	}
	asking.Wait()
	logins := monitorLogins{warnings: slices.Compact(slices.Sorted(slices.Values(slices.Concat(all...)))), identified: map[string]cluster.Observation{}}
	for i, b := range cfg.Backends {
		logins.identified[b.Name] = found[i]
	}
	return logins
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
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	active := newActiveConfig(cfg)
	servers := agent.Servers{Backends: backends, ReplicationAddress: active.replicationAddress, Identified: identified}
	notices, err := agent.Missing(ctx, *cfg.Agent, cfg.Backends[local].Name, password, servers, active.agent())
	if err != nil {
		notices = append(notices, fmt.Sprintf("cannot check the failover prerequisites of the local server: %v", err))
	}
	return notices
}
