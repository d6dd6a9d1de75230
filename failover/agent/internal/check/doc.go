// Package check finds out every minute whether the local server could start again, become the primary and follow any
// other server. It changes nothing on the server.
//
// Where possible, a check tries the real thing: the postmaster starts on a scratch directory, and the roles log in.
// Package readiness has the rules for the rest.
//
// Keeper.Run is the only goroutine that outlives a call.
package check
