// Package lb classifies statements and chooses backends for them.
//
// It is pure: no I/O, no clock, no goroutine. Its user hands in immutable
// snapshots (the catalog of a database, the backends with their lag) and gets
// verdicts. A statement is a read only when nothing in it can write, lock, or
// change the session, and when its answer is the same on every server. The
// lexical rules are PostgreSQL's (manual, "Lexical Structure"; scan.l).
//
// # From a text to a verdict
//
// The lexer (fingerprint.go) writes the fingerprint of a text: its tokens without the values of
// literals. The fingerprint and the identity of the catalog are the key of the cache
// (cache.go). On a miss the fingerprint is decoded (token.go), each statement is classified by
// its first word (statement.go, setting.go), and what may be a read is scanned for
// everything that keeps it from being one (scan.go, words.go, catalog.go). What a
// statement does to its session is found on the way, whatever it is. There is
// no grammar: the scan looks at every token of the statement, wherever it stands, so
// that a text that it does not understand is no read. Names are compared without
// their schemas, so that search_path does not matter.
//
// # What the catalog proves
//
// A Snapshot has the rows of a database's system catalogs, and a further reading transfers
// only what is new (snapshot.go, catalog_sql.go). Sources in SQL and PL/pgSQL (body.go,
// dynamic.go) and stored trees (tree.go) are read for what they do and name. builder.go makes
// one graph of it: a function, a table that is read, a table that is written are nodes, and
// what they call, fire, check or cascade to are their edges. A statement is classified by all
// that is reached from the names, operators and types in it (names.go, closure.go,
// proof.go). What cannot be told is not proven: then a connection is reset, the server
// asked, or the primary answers.
//
// The catalogs of all databases share the nodes of PostgreSQL's own functions (builtins.go), and equal
// copies of a template share one catalog (shared.go).
//
// # Bounds
//
// The work for a text is linear in its length and has an upper limit (budget.go). A text that exceeds the limit is
// Unread: it may do anything.
//
// # What is not guaranteed
//
// A function in C, or in another language, is known by its name only (functions.go). One of an
// extension that is not on that list, and is declared stable or immutable, is believed to write
// nothing and to leave nothing that no reset reaches; a stable one is taken to read any table.
//
// A text that PL/pgSQL puts together is read with places that are not known. It is believed that
// such a place holds a value or a name, and not a statement or a call of its own.
//
// Names are compared without their schemas, and a table's bucket is a hash of its name: a
// statement may be taken to do more than it does. A name that search_path finds in a
// temporary schema first is taken for the one of the catalog.
//
// A catalog is as old as its last reading: what was defined since counts when its user says
// so.
package lb
