package core

import "github.com/pgproxy/pgproxy/lb"

// A client runs WAIT FOR LSN (PostgreSQL 19) so that its later reads see that WAL position. Those reads may run on
// any server, and a primary rejects the command's default mode. The core therefore waits for the primary's flush
// instead. The statement counts as a write, so later reads use only standbys that have caught up with it.

// LSNWaiter is an optional part of an Env. Without it, WAIT FOR LSN is sent unchanged.
type LSNWaiter interface {
	// ReadsFollowWrites reports whether the session writes on the primary, and its reads always see those writes.
	ReadsFollowWrites() bool
}

// waitOnPrimary returns the SQL that replaces a WAIT FOR LSN, or nil if sql must be sent unchanged.
func waitOnPrimary(env Env, sql []byte) []byte {
	if w, ok := env.(LSNWaiter); ok && w.ReadsFollowWrites() {
		return lb.WaitOnPrimary(sql)
	}
	return nil
}
