package proxy

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"reflect"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/prepare"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// clusterSettings reads the files that the configuration of a cluster names. old is nil or holds the active
// settings, whose classifier is kept with its cache if the section `balance` has not changed.
func (c *Config) clusterSettings(monitorPassword string, old *upstream.Settings) (s *upstream.Settings, err error) {
	s = &upstream.Settings{
		Member: c.Member, BackendTLS: c.BackendTLS, AuthCache: c.Auth.Cache, Pools: c.pools(), Balance: c.Balance, KeepListening: c.Listen.OnFailover == ListenKeep,
		NoFallback: c.Listen.ReadOnlyFallback == FallbackNone,
	}
	if s.HBA, s.IdentMap, err = loadHBA(c); err != nil {
		return nil, err
	}
	if s.Login, err = newRules(c, monitorPassword); err != nil {
		return nil, err
	}
	s.PrepareUntimed, s.PrepareAtOnce = os.Getenv(untimedVariable) != "", os.Getenv(prepareAtOnceVariable) != ""
	if s.Prepare, err = prepare.NewRules(c.Pool.PrepareRules()); err != nil {
		return nil, fmt.Errorf("configure pool.prepare: %w", err)
	}
	if old != nil && reflect.DeepEqual(old.Balance, c.Balance) {
		s.Classifier, s.Redirects = old.Classifier, old.Redirects
	} else if s.Classifier, s.Redirects, err = newBalancing(c.Balance); err != nil {
		return nil, err
	}
	return s, nil
}

func newBalancing(cfg lb.Config) (*lb.Classifier, *lb.Redirects, error) {
	c, err := lb.NewClassifier(cfg)
	if err != nil {
		return nil, nil, fmt.Errorf("configure balance: %w", err)
	}
	r, err := lb.NewRedirects(cfg.Redirects)
	if err != nil {
		return nil, nil, fmt.Errorf("configure balance.redirects: %w", err)
	}
	return c, r, nil
}

// admission returns the settings that apply to clients until they are authenticated.
func (l *ListenConfig) admission(issuer admission.Issuer) admission.Config {
	return admission.Config{
		Address: l.Address, ReadOnly: l.ReadOnly, UnixSocketDir: l.UnixSocketDir,
		TLS: l.TLS, Issuer: issuer, Startup: l.Startup, Keepalive: l.Keepalive, ProxyProtocol: l.ProxyProtocol,
	}
}

// pools returns the settings for package pool.
func (c *Config) pools() pool.Settings {
	limits := make([]pool.Limit, len(c.Limits))
	for i := range c.Limits {
		limits[i] = c.Limits[i].connections()
	}
	return pool.Settings{Config: c.Pool, Hold: c.Hold, Limits: limits, Trust: c.Auth.Cache, Retry: pool.RetryPrimary}
}

// connections returns the entry's limit on server connections.
func (e *LimitConfig) connections() pool.Limit {
	return pool.Limit{User: e.User, Database: e.Database, MaxConnections: e.MaxConnections}
}

// newRules builds the TLS and login settings for connecting to the servers, and reads the files that those
// settings name.
func newRules(cfg *Config, monitorPassword string) (*backend.Rules, error) {
	return backend.NewRules(backend.Config{
		TLS: cfg.BackendTLS, PasswordFile: cfg.Auth.PasswordFile, UserFile: cfg.Auth.UserFile, UserFileOnly: cfg.Auth.UserFileOnly,
		Monitor: cfg.Monitor, MonitorPassword: monitorPassword, AuthQuery: cfg.Auth.Query, AuthDatabase: cfg.Auth.Database,
	})
}

// loadHBA loads the HBA rules and the user name maps.
func loadHBA(cfg *Config) (*auth.HBA, *auth.IdentMap, error) {
	maps, err := loadFile("auth.ident_file", cfg.Auth.IdentFile, auth.ParseIdentMap)
	if err != nil {
		return nil, nil, err
	}
	hba, err := cfg.Auth.Rules(cfg.OwnRoles...)
	return hba, maps, err
}

// BuiltIn reports whether the built-in rules apply.
func (c *AuthConfig) BuiltIn() bool { return c.HBAFile == "" && c.SharedRules == "" }

// Rules loads the rules for clients. ownRoles is the argument of auth.DefaultHBA.
func (c *AuthConfig) Rules(ownRoles ...string) (hba *auth.HBA, err error) {
	networks, err := c.Networks.ParseOrAll()
	switch {
	case err != nil:
	case c.BuiltIn():
		hba = auth.DefaultHBA(ownRoles...)
	case c.SharedRules != "":
		hba, err = auth.ParseSharedHBA(c.SharedRules, cluster.ClientRules)
	default:
		hba, err = loadFile("auth.hba_file", c.HBAFile, auth.ParseHBA)
	}
	if err != nil {
		return nil, err
	}
	return hba.WithListed(auth.Listed{Networks: networks, OfEntry: c.NetworksOfEntry}), nil
}

// loadFile parses the file at path. key is the configuration key to name in errors. It returns nil if path is
// empty.
func loadFile[T any](key, path string, parse func(r io.Reader, name string) (*T, error)) (*T, error) {
	if path == "" {
		return nil, nil
	}
	f, err := inputlimit.Open(path)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", key, err)
	}
	defer f.Close()
	parsed, err := parse(f, path)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", key, err)
	}
	return parsed, nil
}

// loadRoutes compiles the routes and reads their password files.
func loadRoutes(cfg *Config) (*routes, error) {
	all := make([]*route.Route, len(cfg.Routes))
	for i, r := range cfg.Routes {
		all[i] = &route.Route{
			Match:       route.Login{Database: r.Database, User: r.User, ServerName: r.ServerName},
			Destination: route.Destination{Cluster: cmp.Or(r.Cluster, MainCluster), DBName: r.DBName, Role: r.Role, ReadOnly: r.ReadOnly},
			Refuse:      r.Refuse,
			Pool:        r.Pool,
		}
		if r.PasswordFile != "" {
			password, err := secretfile.Read(r.PasswordFile)
			if err != nil {
				return nil, fmt.Errorf("load routes[%d].password_file: %w", i, err)
			}
			all[i].Password = auth.NewPasswordCredential(password)
		}
	}
	table, err := route.NewTable(all)
	return &routes{table: table, refusesUnrouted: cfg.Unrouted == UnroutedRefuse || cfg.NoMain}, err
}
