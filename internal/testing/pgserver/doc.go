// Package pgserver finds the local PostgreSQL installation and creates data directories for test servers.
// Every data directory has the standard roles and the application database.
//
// Data directories are copies of a template, which initdb creates once for all processes of the current user.
// The package does not start servers: package rig does so with pg_ctl, and package pgtest runs them as child
// processes. It works only on Linux and starts no goroutines.
package pgserver
