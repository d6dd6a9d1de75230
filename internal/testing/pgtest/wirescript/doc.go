// Package wirescript runs scripts of PostgreSQL protocol messages against a server and records every byte of
// the responses. Comparing the transcripts shows whether two servers, or a server and a proxy, behave the
// same. The idea comes from CockroachDB's pgtest. The format differs because scripts contain no expected
// output: the transcript from PostgreSQL itself is the reference.
//
// A script is a text file with one command per line. Lines that start with # are comments. A BLOCK consists
// of the lines after the command, up to an empty line.
//
//	startup [KEY=VALUE ...]     Connect, send a startup message, authenticate, and read up to
//	                            ReadyForQuery. The defaults are user=app database=app. Special keys
//	                            are protocol=3.2 and password=...; an empty value omits a default.
//	                            Values may be quoted as in Go.
//	startup-error SQLSTATE [KEY=VALUE ...]
//	                            Like startup, but the server must refuse with that SQLSTATE.
//	open                        Connect without sending anything. A startup may follow.
//	conn NAME                   Use this connection for the following commands. The default is "a".
//	send BLOCK                  Send messages, one per line, without waiting for responses.
//	until NAME ...              Read up to a message of the first name, then of the next, and so on.
//	                            ReadyForQuery*5 means five of them, and ErrorResponse/22012 requires
//	                            that SQLSTATE. An unlisted error is recorded in Transcript.Problems.
//	query SQL or BLOCK          Send a Query message and read up to ReadyForQuery.
//	query-error SQLSTATE SQL    Like query, but expect one error with that SQLSTATE.
//	bytes N                     Read N raw bytes.
//	expect-close                Read messages until the server closes the connection.
//	expect-raw-close            Read raw bytes until the server closes the connection.
//	close                       Close the connection without sending Terminate.
//	cancel NAME                 Send a cancel request with the key of the named connection.
//	sql BLOCK                   Run SQL directly on the primary, as the superuser.
//	await BLOCK                 Wait until a Boolean query returns true on any server.
//	catchup                     Wait until the standbys have replayed all WAL.
//	setup BLOCK                 Like sql, but run before the script.
//	cleanup BLOCK               Like sql, but run after the script, even if it failed.
//	ignore NAME REASON          Do not compare messages of that name. Bytes means raw bytes.
//	mask-salt REASON            Do not compare the SCRAM salt.
//	mask-fields LETTERS REASON  Do not compare these fields of errors (D, M, ...).
//
// A message is written as the name of a pgproto3 frontend message, followed by its fields in JSON. Parameters
// and data are a string, null, or {"hex": "00ff"}. There are three special forms:
//
//   - "Raw HEX" sends the given bytes.
//   - "Startup KEY=VALUE ..." sends a startup message like the startup command, but does not authenticate.
//   - "Repeat 100 MESSAGE" sends the message 100 times.
//
// In messages and queries, ${i} expands to the repetition number, starting at 0. ${repeat 1000 text} expands
// to 1000 copies of text, and ${pid a} to the process ID that connection a received at startup.
//
// Scripts have no sleeps. They wait only for messages and for await conditions, and a timeout turns an
// unresponsive server into an error.
//
// Each connection has a goroutine that writes its queued messages, so that a script can send a pipeline
// larger than the socket buffers before it reads. The goroutine ends with the connection.
package wirescript
