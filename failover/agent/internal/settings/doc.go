// Package settings keeps the shared PostgreSQL settings (cluster.Shared) in postgresql.auto.conf. It touches no other
// setting and restarts no server. It undoes a value that prevents a login (change.go) or a start (start.go), and tries
// it again when the cause is gone (retry.go).
package settings
