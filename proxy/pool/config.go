package pool

import (
	"cmp"
	"time"
)

// Mode determines how long a session keeps its server connections.
type Mode string

// The values of pool.mode.
const (
	Session     Mode = "session"
	Transaction Mode = "transaction" // a session normally releases its connection after each transaction
)

// Config is the `pool` section of the configuration.
type Config struct {
	Mode Mode `yaml:"mode"`
	// Size applies to each combination of backend, database and user. In session mode it limits the number of
	// idle server connections. In transaction mode it limits all of them except replication connections, and
	// up to Size more are allowed for sessions that keep their connection between transactions.
	Size int `yaml:"size"`
	// Bounded makes Size limit all server connections in session mode too.
	Bounded  bool          `yaml:"bounded"`
	Min      int           `yaml:"min"`      // idle connections to keep open for each active user and database
	Wait     time.Duration `yaml:"wait"`     // maximum wait for a server connection before SQLSTATE 53300
	Idle     time.Duration `yaml:"idle"`     // idle time after which a server connection is closed
	Lifetime time.Duration `yaml:"lifetime"` // age after which a connection is no longer reused; 0 means no limit
	Connects int           `yaml:"connects"` // maximum number of concurrent logins on one backend
	// Statements limits the prepared statements that a server connection keeps under pgproxy's names. The least
	// recently used one is evicted first.
	Statements int `yaml:"statements"`
	// Prepare lists the sessions whose repeated reads are prepared. It is a pointer, so that Config stays
	// comparable. Use PrepareRules to read it.
	Prepare *[]PrepareRule `yaml:"prepare"`
	// PrepareByKey prepares repeated reads by a unique key, with or without an entry in Prepare.
	PrepareByKey bool `yaml:"prepare_by_key"`
	// AddHost appends the client's address to the application_name that the server sees.
	AddHost bool `yaml:"application_name_add_host"`
}

// PrepareRule is one entry of pool.prepare. Only the first entry that matches a session applies.
type PrepareRule struct {
	// User and Database are regular expressions that must match the whole name. An empty one matches every name.
	User     string `yaml:"user"`
	Database string `yaml:"database"`
	// Except lists regular expressions. A statement in which one of them matches is not prepared.
	Except []string `yaml:"except"`
	// Constants also prepares simple queries, with parameters in place of the constants whose values vary.
	Constants bool `yaml:"constants"`
}

// PrepareRules returns the entries of pool.prepare.
func (c Config) PrepareRules() []PrepareRule {
	if c.Prepare == nil {
		return nil
	}
	return *c.Prepare
}

// RouteConfig is the `pool` section of a route. A key that is not set has the value of the cluster's Config.
type RouteConfig struct {
	Mode    Mode  `yaml:"mode"`
	Size    *int  `yaml:"size"`
	Min     *int  `yaml:"min"`
	Bounded *bool `yaml:"bounded"`
}

// For returns c with the keys that r sets. An inherited Min is reduced to the route's Size.
func (c Config) For(r RouteConfig) Config {
	c.Mode = cmp.Or(r.Mode, c.Mode)
	if r.Size != nil {
		c.Size, c.Min = *r.Size, min(c.Min, *r.Size)
	}
	if r.Min != nil {
		c.Min = *r.Min
	}
	if r.Bounded != nil {
		c.Bounded = *r.Bounded
	}
	return c
}

// HoldConfig is the `hold` section of the configuration.
type HoldConfig struct {
	Timeout time.Duration `yaml:"timeout"` // maximum wait for a primary before SQLSTATE 57P03
	// Drain is how long a switchover waits for running statements and transactions on the old primary before
	// it aborts them.
	Drain time.Duration `yaml:"drain"`
	// maximum number of clients waiting for a primary; further ones get 57P03 immediately
	MaxClients int `yaml:"max_clients"`
}

// Default returns the default `pool` configuration.
func Default() Config {
	return Config{
		Mode: Session, Size: 50, Wait: 10 * time.Second, Idle: 10 * time.Minute, Lifetime: time.Hour,
		Connects: 16, Statements: 500, PrepareByKey: true,
	}
}

// DefaultHold returns the default `hold` configuration.
func DefaultHold() HoldConfig {
	return HoldConfig{Timeout: 30 * time.Second, Drain: time.Second, MaxClients: 10000}
}
