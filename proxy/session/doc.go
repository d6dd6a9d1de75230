// Package session is the core of a client's session: bytes of the client and of its servers go in,
// bytes for them and requests to the driver come out.
//
// It does no I/O, reads no clock, starts no goroutine and never blocks. The driver (package proxy) owns
// the sockets. It gives the core what it has read, writes the core's outputs, attaches server
// connections on request, and serialises all calls. Text scripts, fuzz tests and a simulation drive the
// core in the same way.
//
// The core knows the framing of messages, the transaction status of each server, the session's prepared
// statements and settings, and the modes of COPY. It decodes only what a decision needs. It knows no
// users, no pools and no time. It leaves errors to the servers: a server is brought to the session's
// state first and then gives PostgreSQL's own answer. The core raises an error itself where no server can:
//
//   - A server was lost with a batch (lost_statements.go), a transaction (lost_tx.go) or state of the session
//     (lost_state.go), or cannot be given that state (reset.go).
//   - A standby cannot finish what it has begun (readonly.go, standby_error.go).
//   - The primary lacks a commit that a standby has shown (monotonic_read.go), or has not waited for a
//     standby (cancelled_wait.go).
//   - The result of a prepared statement has changed (reprepare.go).
//
// A batch that the client sends before the one in front of it is answered waits where that may leave something behind
// (pipeline.go). So what the core knows of a session when it looks at a message are facts.
//
// Core joins the parts of a session and speaks with the driver. Each part has its own files and functions, and no other part uses
// its fields (owners_test.go):
//
//   - input: what the client has sent and no server has (input.go). Core classifies it (client.go) and sends it (dispatch.go).
//   - placing: to which server that goes (route.go, place.go), what this must have replayed (read_position.go) or show
//     (monotonic_read.go), and when a read-only transaction stays on a standby (readonly.go).
//   - exchange: what the servers are answering. Its parts in the order of a statement's life: what is sent (send.go), what the
//     answers mean (answers.go), and when the server is lost, what becomes of the statement (lost_statements.go): it runs again
//     (replay.go), or the client gets an error and may be in a transaction that is gone (lost_tx.go).
//   - statements: what the client has prepared (names.go), what a message means by that (classify.go), and how a server
//     connection gets it (prepare.go, shared_statements.go).
//   - settings: what the client has set (settings.go) and how another connection gets that (apply_settings.go), to what it
//     listens (channels.go), what it was told (reported_params.go), and what keeps it on its connection (pins.go,
//     state_query.go).
//   - sequences: the values of sequences, which cannot follow (sequences.go).
//   - listens: notifications of the connection that listens for all clients (listen.go).
//
// In transaction mode (Start.Statements) a session releases its connection after each transaction (release.go). The connection
// keeps what was left there (ConnState, reset.go).
//
// Specification: PostgreSQL manual, chapter "Frontend/Backend Protocol", sections "Message Flow" and
// "Message Formats"; docs/balancing.md.
package session
