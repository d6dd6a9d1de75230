// Package synchronous makes a primary enforce the cluster's choice of synchronous standbys. It maintains
// synchronous_standby_names, and watches the WAL senders for standbys that have stalled (stall.go) and for clients
// that falsely claim to be a standby (impostors.go).
package synchronous
