package core

import "github.com/pgproxy/pgproxy/lb"

// A client runs WAIT FOR LSN (PostgreSQL 19) so that its later reads see that WAL position. Those reads may run on
// any server, and a primary rejects the command's default mode. The core therefore waits for the primary's flush
// instead. The statement counts as a write, so later reads use only standbys that have caught up with it.

// waitOnPrimary returns the SQL that replaces a WAIT FOR LSN, or nil if sql must be sent unchanged.
func waitOnPrimary(env Env, sql []byte) []byte {
	if env.ReadsFollowWrites() {
		return lb.WaitOnPrimary(sql)
	}
	return nil
}
