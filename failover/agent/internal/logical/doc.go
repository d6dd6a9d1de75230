// Package logical reports the server's logical replication slots. On PostgreSQL 17 and later it also maintains the
// settings with which PostgreSQL copies the protected ones to the standbys (settings.go), and the slots' flags and
// copies (failover_slots.go).
package logical
