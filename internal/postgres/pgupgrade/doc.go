// Package pgupgrade knows how PostgreSQL's pg_upgrade is used. It converts a server's configuration and data to a
// new major version, and rehearses that on a copy of the schema. Package test/conversion tests it with real servers.
//
// It knows nothing about the cluster. The agent decides when to call it, and records the progress.
//
// Every server that it starts is private: it listens only on a socket in Directory, archives no WAL and runs no
// background workers. Converted data stays in a work directory until Host.Install, so that neither the operating system
// nor an operator starts it before the upgrade is committed.
package pgupgrade
