package rig

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// ClientConfig returns the configuration for connecting from the client host as the application role. ip is
// c.VIP or the address of a host.
func (c *Cluster) ClientConfig(ip string, port int, connectTimeout time.Duration) *pgx.ConnConfig {
	cfg, err := pgx.ParseConfig(fmt.Sprintf("host=%s port=%d dbname=%s user=%s password=%s sslmode=disable",
		ip, port, pgserver.AppDatabase, pgserver.AppUser, c.passwords[pgserver.AppUser]))
	if err != nil {
		panic("BUG: bad connection string: " + err.Error())
	}
	cfg.ConnectTimeout = connectTimeout
	cfg.DialFunc = c.Client.DialContext
	return cfg
}

// ServiceConfig is like ClientConfig for the virtual IP. With sites, the client tries their virtual IPs in turn.
func (c *Cluster) ServiceConfig(connectTimeout time.Duration) *pgx.ConnConfig {
	cfg := c.ClientConfig(c.VIP, ProxyPort, connectTimeout)
	for _, vip := range c.VIPs()[1:] {
		cfg.Fallbacks = append(cfg.Fallbacks, &pgconn.FallbackConfig{Host: vip, Port: ProxyPort})
	}
	return cfg
}

// Environment returns the libpq environment variables for connecting to the virtual IP as the application
// role.
func (c *Cluster) Environment() []string {
	return []string{
		"PGHOST=" + c.VIP, fmt.Sprintf("PGPORT=%d", ProxyPort), "PGDATABASE=" + pgserver.AppDatabase,
		"PGUSER=" + pgserver.AppUser, "PGPASSWORD=" + c.passwords[pgserver.AppUser],
	}
}

// Nodes runs SHOW pool_nodes on the member that holds the virtual IP.
func (c *Cluster) Nodes(ctx context.Context) ([]clusterstatus.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, c.ServiceConfig(2*time.Second))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", c.VIP, err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return ShowNodes(ctx, conn.PgConn())
}

// ShowNodes runs SHOW pool_nodes on a connection to pgproxy.
func ShowNodes(ctx context.Context, conn *pgconn.PgConn) ([]clusterstatus.Node, error) {
	results, err := conn.Exec(ctx, "SHOW pool_nodes").ReadAll()
	if err != nil {
		return nil, fmt.Errorf("show nodes: %w", err)
	}
	var nodes []clusterstatus.Node
	for _, row := range results[0].Rows {
		column := map[string]string{}
		for i, field := range results[0].FieldDescriptions {
			column[field.Name] = string(row[i])
		}
		nodes = append(nodes, clusterstatus.Node{
			Address: net.JoinHostPort(column["hostname"], column["port"]), Status: column["status"],
			Role: column["role"], Replication: column["replication_state"],
		})
	}
	return nodes, nil
}

// state is the content of the file that Save writes and Open reads.
type state struct {
	Lab       string
	Options   Options
	Passwords map[string]string
}

// Save writes a description of the cluster to a file for Open. The file has mode 0600 because it contains
// passwords.
func (c *Cluster) Save(path string) error {
	b, err := json.Marshal(state{Lab: c.Lab.Name(), Options: c.o, Passwords: c.passwords})
	if err != nil {
		return fmt.Errorf("encode state: %w", err)
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		return fmt.Errorf("save state: %w", err)
	}
	return nil
}

// Open attaches to a cluster that another process runs, using the file that Save wrote. The caller can
// inspect the cluster and inject failures.
func Open(path string) (*Cluster, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("open cluster: %w", err)
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, fmt.Errorf("open cluster: %w", err)
	}
	lab, err := netlab.Open(s.Lab)
	if err != nil {
		return nil, err
	}
	bin, err := s.Options.binaries()
	if err != nil {
		return nil, err
	}
	c := &Cluster{Lab: lab, VIP: ip(s.Options.Subnet, vipNumber), Client: lab.Host("client"), clients: lab, o: s.Options, bin: bin, passwords: s.Passwords}
	for i := range c.o.Servers {
		c.Hosts = append(c.Hosts, newHost(c, fmt.Sprintf("h%d", i+1), ip(c.o.Subnet, firstNumber+i), true))
	}
	if c.o.Witness {
		c.Hosts = append(c.Hosts, newHost(c, "w1", ip(c.o.Subnet, firstNumber+c.o.Servers), false))
	}
	for _, h := range c.Hosts {
		h.Net = lab.Host(h.Name)
	}
	return c, nil
}

// SavedDir returns the cluster directory recorded in a file that Save wrote, even if the cluster is no longer
// running.
func SavedDir(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read state: %w", err)
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil {
		return "", fmt.Errorf("read state: %w", err)
	}
	return s.Options.Dir, nil
}

// Password returns the password of a role.
func (c *Cluster) Password(role string) string { return c.passwords[role] }

// Dir returns the directory that contains the cluster's files.
func (c *Cluster) Dir() string { return c.o.Dir }

// Leader returns the host whose member is the Raft leader according to its metrics, or nil if there is none.
func (c *Cluster) Leader(ctx context.Context) *Host {
	for _, h := range c.Hosts {
		if value, err := h.Metric(ctx, "pgproxy_watchdog_leader"); err == nil && value == 1 {
			return h
		}
	}
	return nil
}

// Holders returns the hosts that have c.VIP on an interface.
func (c *Cluster) Holders() ([]*Host, error) { return c.HoldersOf(c.VIP) }

// HoldersOf returns the hosts that have an address on an interface.
func (c *Cluster) HoldersOf(vip string) ([]*Host, error) {
	var all []*Host
	for _, h := range c.Hosts {
		holds, err := h.Net.Has(vip)
		if err != nil {
			return nil, err
		}
		if holds {
			all = append(all, h)
		}
	}
	return all, nil
}
