// Package datadir reads a data directory: its control file, its WAL files and the processes that run in it. It also
// signals those processes, and sets the files that decide how the server starts. It opens no connection, runs no
// program and keeps no state.
package datadir
