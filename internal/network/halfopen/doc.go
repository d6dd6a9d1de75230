// Package halfopen limits the number of half-open connections on a port. A connection is half-open from
// accept until it has authenticated. With the limit, a flood of connections uses limited memory and does not
// lock out legitimate clients. [Limiter] implements the policy, and [Listener] applies it to a net.Listener.
// [Guesses] limits the rate of wrong passwords.
//
// The package starts no goroutines. Listener.Accept blocks until a slot is available.
package halfopen
