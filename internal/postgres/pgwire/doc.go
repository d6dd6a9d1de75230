// Package pgwire encodes and decodes messages of the PostgreSQL wire protocol, versions 3.0 to 3.2. The
// functions that read a message return slices of the caller's buffer, and those that write one append to the
// caller's slice. Only ReadMessage and CloseSession perform I/O. The package has no state and no goroutines,
// and never panics on invalid input from a peer.
//
// It does not decode messages that pgproxy only forwards, and it does not track session state. That is left
// to package core and to the code that handles logins.
//
// The formats are specified in the PostgreSQL manual, chapter "Frontend/Backend Protocol", section "Message
// Formats". The limits come from PostgreSQL's src/include/libpq/pqcomm.h and src/backend/tcop/postgres.c.
package pgwire
