// Package fake provides a fake PostgreSQL server whose behavior a test scripts, and a certificate authority
// for tests. Tests that depend on the responses of a real PostgreSQL use package pgtest instead.
//
// Each Server has one goroutine that accepts connections until the test ends, and one goroutine per
// connection.
package fake
