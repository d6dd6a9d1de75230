// Package differential runs the statements of several clients twice, directly on PostgreSQL and through
// pgproxy, and compares the responses. The clients take turns in a fixed order, so any state that one client
// leaves on a server connection is still there when the next client gets it.
//
// TestPlaces combines every place in a schema that can run code (a default, a nested trigger, an operator,
// ...) with every effect that code can have on its session. It skips combinations that PostgreSQL rejects.
//
// TestRandom runs random scripts with several clients and schema changes, and with -restarts also restarts
// the primary. For a failing script, it prints the seed and the shortest failing version that it found. -seed
// repeats a script, and -random 1h runs for an hour. TestScripts replays the failures that were found this
// way. The tuned modes switch on pool.prepare and balance.transactions: until_write.
//
// The monitor role is never a superuser. In the newcomer modes of these three tests, the database also lacks the event
// trigger, like one that was created after pgproxy init.
//
// TestRenames draws pipelines that create, replace, drop and run two prepared statements, in SQL and in the protocol's own
// messages. -seed and -random apply to it too.
//
// TestKeyedReads draws reads by key, which pgproxy prepares by default, around schema changes that it is not told of. They
// include new types, views, partitions and hiding tables, with or without a wait for their lock, and changes of roles and
// of the server's configuration. -seed and -random apply to it too.
//
// TestUnfixedColumns runs a prepared FETCH or EXECUTE on another connection.
//
// TestHousekeeping and TestRefusedBatches check the answers to a reset, to SET and to a failed transaction while the pool is full.
// TestFullPool draws valid and malformed batches for that situation. -seed and -random apply to it too.
//
// TestTenants runs random transactions with setters, reads, savepoints, errors and writes for fifty concurrent clients,
// while standbys are killed. Its direct sessions use a copy of the database. -seed and -random apply to it too.
//
// TestReadOnlyEscapes and TestReadOnlyRandom use the read-only port, served first by a standby and then by
// the primary. They compare its responses with those of a standby, and check that nothing was written on the
// primary.
//
// TestInterventions makes pgproxy step in at a random message of a pipelined session: it fills the pool, pauses, cancels,
// exceeds a limit, kills a process or a standby, or switches over. A row may exist only with the transaction, schema and
// role that it has on a direct connection, and as the responses imply. No read may miss an acknowledged row. The test needs
// root. TestInterventionsDrawn is its long form, to which -seed and -random apply.
//
// TestEncodings draws non-ASCII names for several encodings of the database and the client. TestCatalogAges uses such
// databases, watched or not, after their catalogs have expired, while loads are blocked or the primary freezes or crashes.
//
// differences_test.go lists the few responses that may differ.
package differential
