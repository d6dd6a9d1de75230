// Package orphans ends the sessions that a dead member has left on the local server. The server's TCP keepalives end the
// idle ones. They do not run while output is unacknowledged, and a running statement does not notice their result.
//
// The Keeper ends a session if all of these conditions hold:
//
//  1. A pgproxy process has claimed the session (package claim).
//  2. That process has sent no claim for timing.Orphaned.
//  3. The local kernel shows that the session's connection is dead.
//  4. The session is not waiting for a synchronous standby. Ending it would make an unconfirmed commit visible.
//
// No condition depends on the cluster state, so the Keeper needs no leader.
package orphans
