// Package core implements the core of a client session. The core consumes bytes from the client and from
// its servers. It produces the bytes to send to them, and requests for its caller.
//
// The core does no I/O, reads no clock, starts no goroutine and never blocks. Its caller, package proxy ("the
// proxy" in these comments), owns the sockets. The proxy passes in the bytes that it has read, writes the
// core's outputs, attaches server connections on request, and serializes all calls. Test scripts, fuzz tests
// and a simulation call the core in the same way.
//
// The core tracks message framing, the transaction status of each server connection, the session's prepared
// statements and settings, and COPY modes. It decodes only the fields that it needs for a decision. It knows
// nothing about users, pools or time.
//
// # Terms
//
//   - A batch is the client's messages up to Sync, or one simple query.
//   - A slot holds one server connection. A session has one slot for the primary and one for a standby.
//   - A verdict (lb.Verdict) is the result of classifying a statement.
//   - An internal message is one that the core sends on its own. The client does not see the response.
//   - A setup query is an internal query that resets a connection or applies the session's settings to it.
//   - A pin is a reason why the session must keep its primary connection, or must read from the primary.
//   - A sample is a set of WAL positions collected by package health. Samples are numbered by sampling round.
//   - A server run is the time from one start of a PostgreSQL server to its next stop.
//   - A parse key identifies the values of the settings that affect how SQL is interpreted, such as
//     search_path and TimeZone.
//   - To replay a batch is to send it again, to the primary, after its first server failed to complete it.
//     The replay of WAL by a standby is unrelated.
//
// # Errors
//
// The core leaves errors to the servers: it first gives a connection the session's state, so that the client
// receives PostgreSQL's own response. The core raises an error itself only if no server can:
//
//   - A server connection was lost along with a batch (lost_statements.go), a transaction (lost_tx.go) or
//     session state (lost_state.go), or the session's state cannot be restored on a new connection
//     (reset.go).
//   - A standby cannot finish a statement or transaction that it began (standby_tx.go, standby_error.go).
//   - A commit that the session saw on a standby is not yet visible on the primary (monotonic_read.go), or a
//     commit's wait for a synchronous standby was canceled (cancelled_wait.go).
//   - The result columns of a prepared statement have changed (reprepare.go).
//   - A read-only session sends a statement that may write (refuse_writes.go).
//   - The server has refused a signal to another session (signal.go).
//   - Notifications were lost, or too many of them are waiting for a transaction to end (listen.go).
//
// No statement runs without the transaction or the session state that such an error has kept from existing
// (missed_context.go). The core answers a pool's housekeeping and a lone SET itself if no connection is free
// (commands.go, deferred_settings.go). It answers only well-formed messages with valid statements (recognize.go has
// the limits of that check), and all such responses come from one place (respond.go).
//
// # The client's transaction
//
// One value, clientTx (client_tx.go), says where the transaction is. The labels name its methods.
//
//	               beginUnopened               beginRead
//	txByPrimary -----------------> txUnopened -------------> txUnopenedRead
//	 |  ^  ^    <-----------------  |    ^    <-------------     |
//	 |  |  |        endUnopened     |    |       endRead         | endRead, after an error
//	 |  |  |                        |    |                       v
//	 |  |  |             deferBegin |    +------------------ txUnopenedFailed
//	 |  |  |                        v     rollBackToSavepoint
//	 |  |  +------------------- txDeferred
//	 |  |    endStandbyPart       |    ^
//	 |  |          beginOnStandby |    | deferBegin, to park it
//	 |  |                         v    |
//	 |  +---------------------- txOnStandby
//	 |       endStandbyPart         ^
//	 +------------------------------+
//	         beginOnStandby
//
//	                           beginMove            endMove
//	txDeferred or txOnStandby ----------> txMoving --------> txByPrimary
//
//	           lose          endLostInBatch               endLost
//	any state ------> txLost --------------> txLostEnded ---------> txByPrimary
//
// deferBegin also leads from txByPrimary before an import of a snapshot, and from the other two unopened states. endUnopened
// also leads from txUnopenedFailed, endStandbyPart from txMoving, and endLost from txLost. A transaction whose BEGIN is still
// unanswered does not move: it begins again on the primary, after endStandbyPart.
//
// Two facts are not part of this value:
//
//   - In txByPrimary, the primary's last ReadyForQuery (server.tx) says whether a transaction is open or has failed. Any
//     query string or procedure can change that, so the core could only copy it. The connection needs the status
//     itself, because internal queries open transactions too.
//   - missedContext describes what the client believes after pgproxy has failed a batch. That can happen in every
//     state and outside a transaction, and a missed Parse matters after the transaction has ended. Its one effect
//     on the transaction is the transition lose.
//
// # Structure
//
// If the batches in flight may change the session's state, a pipelined batch waits until they are complete
// (pipeline.go). The core therefore classifies each message against known state and never against a
// prediction.
//
// Core combines the following parts and provides the API for the proxy. Each part has its own files and
// methods. The fields of input are used throughout the package. The fields of each other part are used only by
// its own files or methods (owners_test.go checks this):
//
//   - input holds the client messages that have not been sent to a server (input.go). Core classifies them
//     (client.go), prepares their connection (prepare_server.go) and sends them (dispatch.go).
//   - router chooses the server (route.go, place.go). It decides how much WAL a standby must have replayed
//     (read_position.go), which commits must be visible on the primary (monotonic_read.go), and whether a
//     transaction stays on its standby (standby_tx.go, until_write.go) or needs no server (unopened_tx.go).
//     A transaction can take its settings along (setters.go), and may read them on a standby (custom_settings.go).
//     A transaction that moves keeps its transaction_timeout (tx_timeout.go). One that imports a snapshot moves to the
//     server that has it (snapshots.go).
//   - exchange tracks the messages in flight. It sends them (send.go), interprets the responses
//     (responses.go) and handles the loss of a server (lost_statements.go). After a loss, a statement either
//     runs again (replay.go) or fails, which may leave the client in a failed transaction (lost_tx.go).
//   - statements tracks the client's prepared statements (statements.go), resolves the names in messages
//     (classify.go) and prepares the statements on server connections (prepare.go, shared_statements.go).
//     It also follows the SQL commands that create and drop them (renames.go), and closes a dropped
//     statement on each connection (closed_statements.go).
//     With pool.prepare, a plain read (plain_read.go) of the unnamed statement runs through a statement that
//     the core has prepared (auto_prepare.go), and so does a simple query (constants.go). A read by key needs no
//     rule (keyed_read.go). Guards check these reads against the schema (guards.go), a failed one runs again as it was
//     sent (second_try.go), and the proxy times them (timed_read.go).
//   - settings tracks the client's settings (settings.go) and applies them to other connections
//     (apply_settings.go). It also tracks LISTEN channels (channels.go), reported parameters
//     (reported_params.go, server_params.go) and pins (pins.go, pin_counts.go, precaution.go, state_query.go).
//   - sequences tracks currval and lastval, which cannot be moved to another connection (sequences.go).
//   - listenState handles notifications from the LISTEN connection that all clients share (listen.go).
//
// In transaction mode (Start.Statements) a session releases its connection after each transaction
// (release.go). ConnState records the state that remains in the connection (reset.go).
//
// Specification: PostgreSQL manual, chapter "Frontend/Backend Protocol", sections "Message Flow" and "Message
// Formats"; docs/load-balancing.md.
package core
