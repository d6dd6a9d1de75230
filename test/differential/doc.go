// Package differential runs the same statements of several clients twice, on sessions
// of PostgreSQL itself and through pgproxy, and compares the answers. The clients take
// turns by a fixed order, so that what one of them does to a server connection is there
// when the next one gets it.
//
// TestPlaces tries a table: every place of a schema where code can stand (a default, a
// trigger behind a trigger, an operator, ...) with every effect that code can have on its
// session. What PostgreSQL itself refuses is left out.
//
// TestRandom has several clients run random scripts, with schema changes in between, and with
// -restarts restarts of the primary. It prints the seed of a script that fails, and the shortest
// one that it has found; -seed plays it again, -random 1h goes on for an hour. TestScripts plays
// what was found so.
//
// TestReadOnlyEscapes and TestReadOnlyRandom use the read-only port, while a standby serves it and while the primary
// does. They compare its answers with those of a standby, and check that the primary has written nothing.
//
// The few answers that may differ stand in differences_test.go.
package differential
