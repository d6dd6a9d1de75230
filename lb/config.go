package lb

import "time"

// Mode determines how often a server is chosen for the reads of a session.
type Mode string

// The balancing modes.
const (
	ModeStatement Mode = "statement" // choose a server for each statement
	ModeSession   Mode = "session"   // choose a server once, when the session starts
	ModeOff       Mode = "off"       // send every read to the primary
)

// Consistency determines how stale a read on a standby may be.
type Consistency string

// The consistency levels.
const (
	ConsistencyCluster  Consistency = "cluster"  // Reads see all commits, whichever way they reached the primary.
	ConsistencyUser     Consistency = "user"     // Reads see the writes made through this pgproxy and never go back in time.
	ConsistencySession  Consistency = "session"  // Reads see the session's own writes and never go back in time.
	ConsistencyEventual Consistency = "eventual" // Reads see whatever the standby has replayed.
	ConsistencyPrimary  Consistency = "primary"  // All reads go to the primary.
)

// Transactions determines where the reads of an explicit read-write transaction run.
type Transactions string

// The values of balance.transactions.
const (
	TransactionsPrimary    Transactions = "primary"
	TransactionsUntilWrite Transactions = "until_write"
)

// RepeatableRead determines where a read-only REPEATABLE READ transaction starts.
type RepeatableRead string

// The values of balance.repeatable_read.
const (
	RepeatableReadPrimary  RepeatableRead = "primary"  // on the primary, unless a hint, redirect or weight asks for standbys
	RepeatableReadBalanced RepeatableRead = "balanced" // on any server, like other reads
)

// Config is the `balance` section of the configuration.
type Config struct {
	Mode         Mode          `yaml:"mode"`
	Consistency  Consistency   `yaml:"consistency"`
	MaxLag       time.Duration `yaml:"max_lag"` // a standby with more lag receives no reads; 0 means no limit
	Transactions Transactions  `yaml:"transactions"`

	RepeatableRead RepeatableRead `yaml:"repeatable_read"`
	// ConsistencySet is true if the configuration has the key consistency.
	ConsistencySet bool `yaml:"-"`

	// ReadFunctions lists functions that are treated as reads even if they are declared VOLATILE.
	// WriteFunctions lists functions that are treated as writes regardless of their declaration. Names have
	// no schema and are spelled as in pg_proc, which means lower case unless they were created with quotes.
	ReadFunctions  []string `yaml:"read_functions"`
	WriteFunctions []string `yaml:"write_functions"`
	// SessionFunctions lists functions and procedures that are assumed to leave the session unchanged, even
	// if their source code suggests otherwise or cannot be analyzed.
	SessionFunctions []string `yaml:"session_functions"`
	// PrimaryPatterns lists regular expressions (RE2). A query string that matches one of them goes to the
	// primary.
	PrimaryPatterns []string `yaml:"primary_patterns"`
	// Redirects are evaluated when a session starts. The first matching rule applies.
	Redirects []Redirect `yaml:"redirects"`
	// CatalogRefresh is the interval at which the catalog of a database in use is reloaded. DDL that passes
	// through this pgproxy triggers a reload immediately.
	CatalogRefresh time.Duration `yaml:"catalog_refresh"`
	// CacheSize limits the size of the verdict cache, in bytes.
	CacheSize int `yaml:"cache_size"`
	// CatalogMemory limits the sum of Catalog.Size over all databases, in bytes. 0 means no limit.
	CatalogMemory int `yaml:"catalog_memory"`
}

// Redirect is a rule that sends the reads of matching sessions to a fixed target, regardless of the weights.
// User, Database and Application are regular expressions (RE2) that must match the whole value. An empty one
// matches everything.
type Redirect struct {
	User        string `yaml:"user"`
	Database    string `yaml:"database"`
	Application string `yaml:"application"` // application_name in the startup packet
	To          string `yaml:"to"`          // "primary", "standby" or the name of a backend
}

// Default returns the default configuration.
func Default() Config {
	return Config{
		Mode:           ModeStatement,
		Consistency:    ConsistencyCluster,
		MaxLag:         10 * time.Second,
		Transactions:   TransactionsPrimary,
		RepeatableRead: RepeatableReadPrimary,
		CatalogRefresh: time.Minute,
		CacheSize:      16 << 20,
		CatalogMemory:  256 << 20,
	}
}
