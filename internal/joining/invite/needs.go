package invite

import "github.com/pgproxy/pgproxy/internal/postgres/pgconf"

// Needs describes what a host must provide to join, so that it can check that before it claims a token.
type Needs struct {
	// The servers' HBA rules must admit these logins from the host.
	MonitorUser     string `json:"monitor_user"`
	MonitorDatabase string `json:"monitor_database"`
	ReplicationUser string `json:"replication_user,omitempty"`

	// The remaining fields describe the primary. They are empty for a witness.
	Bytes       uint64            `json:"bytes,omitempty"`       // size of the data directory, without WAL
	Tablespaces map[string]uint64 `json:"tablespaces,omitempty"` // sizes of the other tablespaces, by directory
	Locales     []string          `json:"locales,omitempty"`     // locales of the C library that are in use
	Libraries   []string          `json:"libraries,omitempty"`   // entries of shared_preload_libraries
	Standbys    []string          `json:"standbys,omitempty"`    // IP addresses from which physical standbys stream
	SyncNames   string            `json:"sync_names,omitempty"`  // synchronous_standby_names, unless pgproxy manages it
	Feedback    bool              `json:"feedback,omitempty"`    // hot_standby_feedback is on
	// Extensions has the names of the control file and the libraries of each installed extension.
	Extensions map[string][]string `json:"extensions,omitempty"`
	// Shared has the programs and libraries that the shared settings name.
	Shared []pgconf.Need `json:"shared,omitempty"`
	// Collations has the collations that are in use and have a version.
	Collations []Collation `json:"collations,omitempty"`
}

// Collation is a locale with the version that the primary's indexes were built with.
type Collation struct {
	ICU     bool   `json:"icu,omitempty"` // false if the C library provides the locale
	Locale  string `json:"locale"`
	Version string `json:"version"`
}
