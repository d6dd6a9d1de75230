package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

// connectTimeout limits a connection attempt to another server.
const connectTimeout = 5 * time.Second

// connectTo opens a connection to another server as the replication role. If replication is set, it is a
// physical replication connection.
func (a *Agent) connectTo(ctx context.Context, b *cluster.Backend, replication bool) (query.Session, error) {
	return a.connectWith(ctx, b, replication, func(*pgconn.Config) {})
}

// connectWith is like connectTo, but lets adjust change the configuration first.
func (a *Agent) connectWith(ctx context.Context, b *cluster.Backend, replication bool, adjust func(*pgconn.Config)) (query.Session, error) {
	cfg, err := libpq.ParseConfig(a.conninfo(b))
	if err != nil {
		return query.Session{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	cfg.ConnectTimeout = connectTimeout
	if password := *a.password.Load(); password != "" {
		// Pass the password directly. The connection string names a password file, but that file does not
		// exist until Agent.Run has created it.
		cfg.Password = password
	}
	if replication {
		cfg.RuntimeParams["replication"] = "true"
	} else {
		local.SetSessionParams(cfg)
	}
	adjust(cfg)
	watchCertificate(&a.certificates, b.Name, cfg.TLSConfig)
	conn, err := a.server.LogIn(ctx, b.Name, cfg)
	if err != nil {
		a.certificates.Note(b.Name, nil, err)
		return query.Session{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	if !replication { // the session may hold a lock or a temporary slot when this host dies
		if _, err := conn.Exec(ctx, keepalive.SetSQL(conn.PID())).ReadAll(); err != nil && ctx.Err() == nil {
			a.log.Debug("could not set TCP keepalives", "server", b.Name, "err", err)
		}
	}
	return query.Session{PgConn: conn}, nil
}

// logInWithLibpq makes the WAL receiver's login to b with psql. libpq reads files and variables that pgproxy's driver
// ignores, such as ~/.postgresql/root.crt.
func (a *Agent) logInWithLibpq(ctx context.Context, b *cluster.Backend) error {
	host, err := a.server.NextStartup()
	if err != nil { // The check of the start reports that.
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout-time.Second) // before libpq's own timeout, which has only a text
	defer cancel()
	cmd := a.server.Command(ctx, "psql", "-X", "-w", "-d", a.conninfo(b)+" replication=true")
	cmd.Env = slices.Concat(host.Environment, []string{"LC_ALL=C"})
	if a.files.dir == "" { // Without a running agent, there is no password file.
		cmd.Env = append(cmd.Env, "PGPASSWORD="+*a.password.Load())
	}
	return a.server.RunChild(ctx, cmd, func(string) {})
}

// keepalives makes libpq notice a lost host after half a minute instead of two hours. PostgreSQL applies neither
// connect_timeout nor wal_receiver_timeout to the login of a WAL receiver.
const keepalives = "keepalives_idle=10 keepalives_interval=5 keepalives_count=4 tcp_user_timeout=30000"

// conninfo returns the connection string with which the local server and its tools connect to b. A WAL receiver
// needs no dbname, but PostgreSQL 17 and later need it to synchronize logical replication slots.
// agent.replication.options comes last, so that it overrides the defaults.
func (a *Agent) conninfo(b *cluster.Backend) string {
	address, err := pgaddr.Parse(a.addressOf(b))
	if err != nil {
		address.Host, address.Port = a.addressOf(b), "5432"
	}
	words := []string{
		"host=" + libpq.Quote(address.Host), "port=" + libpq.Quote(address.Port), "user=" + libpq.Quote(a.cfg.Replication.User),
		"dbname=postgres", "application_name=" + libpq.Quote(a.standbyName()),
		fmt.Sprintf("connect_timeout=%d", int(connectTimeout.Seconds())), keepalives,
	}
	if *a.password.Load() != "" {
		words = append(words, "passfile="+libpq.Quote(a.files.passfile()))
	}
	if a.cfg.Replication.Options != "" {
		words = append(words, a.cfg.Replication.Options)
	}
	return strings.Join(words, " ")
}
