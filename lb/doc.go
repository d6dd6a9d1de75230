// Package lb classifies SQL statements and chooses backends for them.
//
// The package does no I/O, reads no clock and starts no goroutines. The caller passes in immutable snapshots
// (the catalog of a database, the backends with their lag) and receives verdicts. The lexical rules are those
// of PostgreSQL (manual, "Lexical Structure"; scan.l).
//
// # Terms
//
//   - A read is a statement that cannot write, take locks or change the session, and that returns the same
//     result on every server.
//   - A [Verdict] is the result of classifying a query string.
//   - A [Catalog] is the cached and analyzed system catalog of one database.
//   - A fingerprint is the token sequence of a query string without the values of its literals.
//   - A fact is one thing that a statement or database object may do, such as writing or reading the clock
//     (facts.go).
//
// # Classifying a query string
//
// The lexer computes the fingerprint (lexer.go). The fingerprint and the ID of the catalog form the key
// of the verdict cache (cache.go). On a cache miss, the fingerprint is decoded into tokens (token.go) and
// each statement is classified by its first keyword (statement.go, setting.go). A statement that may be a
// read is then scanned for anything that disqualifies it (scan.go, keywords.go, catalog.go). The effects on
// the session are collected for all statements, whether or not they are reads.
//
// There is no parser. The scan examines every token regardless of its position, so that a statement that it
// does not understand is not classified as a read. Names are compared without their schemas, which makes the
// verdict independent of search_path.
//
// [Constants] runs the same lexer to find the constants of a read that parameters can replace (constants.go, pieces.go).
// Only the form of a read by key has a grammar (keyed.go). [Guards] check a prepared read against the schema (guards.go).
//
// # Using the catalog
//
// A [Snapshot] holds the rows of a database's system catalogs. A reload transfers only new and changed rows
// (snapshot.go, catalog_sql.go). Function bodies in SQL and PL/pgSQL (body.go, dynamic_sql.go) and stored
// expression trees (tree.go) are analyzed to find their facts and the objects that they refer to.
//
// builder.go turns the result into a graph. A node is a call of a function, a read of a table or a write to a
// table. Edges lead to the functions, triggers, constraints and cascades that run as a consequence. A
// statement has the facts of all nodes that are reachable from its names, operators and types (names.go,
// dependency_graph.go, proof.go). If the graph cannot prove a statement harmless, the caller must be conservative: it
// resets the connection, queries the server for the session state, or uses the primary.
//
// The catalogs of all databases share the nodes of the built-in functions (builtins.go). Unmodified copies of
// a template database share one catalog (shared.go).
//
// # Limits
//
// The work for a query string is linear in its length and has an upper limit (budget.go). If a query string
// exceeds the limit, its verdict has Unread set and the caller must assume that it may do anything.
//
// # Assumptions
//
// A function in C, or in any language other than SQL and PL/pgSQL, is known only by its name (functions.go,
// extensions.go). If it belongs to an extension that is not listed there and is declared STABLE or IMMUTABLE, it is assumed
// to write nothing and to leave no state that survives a reset. If it is STABLE, it is assumed to read any
// table. This does not apply if the extension's name starts with pl, which suggests a procedural language.
// An extension's overloads of built-in names count only in statements that use its types (overloads.go).
//
// Dynamic SQL in PL/pgSQL is analyzed with placeholders for the parts that are computed at run time. A
// placeholder is assumed to stand for a value or a name, and not for a statement or a function call.
//
// Non-ASCII names are compared across encodings (spelling.go). Names are compared without their schemas, and tables are identified by a hash of their name. A verdict may
// therefore overestimate what a statement does. If search_path resolves a name to a temporary object, the
// name is still treated as the permanent object in the catalog.
//
// A catalog reflects the database at the time when it was last loaded. The caller is responsible for
// reloading it after schema changes.
package lb
