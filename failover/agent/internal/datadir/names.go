package datadir

import (
	"path/filepath"
	"slices"
	"strings"
)

// PostgresNames are the files and directories that PostgreSQL itself keeps at the top level of a data
// directory (PostgreSQL manual, "Database File Layout").
var PostgresNames = []string{
	"PG_VERSION", "base", "global", "current_logfiles", "postmaster.pid", "postmaster.opts", "standby.signal",
	"recovery.signal", "backup_label", "backup_label.old", "backup_manifest", "tablespace_map", "tablespace_map.old",
	"pg_commit_ts", "pg_dynshmem", "pg_logical", "pg_multixact", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat",
	"pg_stat_tmp", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact", "pg_internal.init", "autoprewarm.blocks",
}

// IsPostgresFile reports whether a top-level name in a data directory belongs to PostgreSQL itself.
func IsPostgresFile(name string) bool {
	return slices.Contains(PostgresNames, name) || strings.HasPrefix(name, "pgsql_tmp") || strings.HasSuffix(name, ".tmp")
}

// Tablespaces returns the paths of the tablespace links in the data directory dir.
func Tablespaces(dir string) []string {
	links, _ := filepath.Glob(filepath.Join(dir, "pg_tblspc", "*"))
	return links
}

// ServerDirs returns the directories of a server that may be on different disks.
func ServerDirs(dir string) []string {
	return append([]string{dir, filepath.Join(dir, "pg_wal")}, Tablespaces(dir)...)
}
