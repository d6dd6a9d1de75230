// Package routing checks on which server pgproxy runs each statement, and how consistent reads are. It runs
// the pgproxy binary against a real primary and two standbys.
//
// The tests find out where a statement ran from the server logs (log_statement = 'all'). PostgreSQL logs a
// statement before executing it. When the client has its response, the statement is therefore in the log of
// every server that received it, even one that rejected it. A numbered comment, which does not affect
// classification, identifies each statement.
//
// docs/load-balancing.md describes the guarantees.
package routing
