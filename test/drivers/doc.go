// Package drivers checks that common drivers and tools work unchanged through pgproxy: pgx, node-postgres,
// psycopg, psql, pgbench, pg_dump, pg_restore and pg_basebackup.
//
// Each test program checks its own results. TestDirect runs the programs directly against PostgreSQL, so a
// failure in TestThroughProxy alone is caused by pgproxy. TestTuned runs them in transaction mode with
// pool.prepare, and TestPrepare checks which drivers gain from that, including lib/pq.
// TestRefused checks that each driver continues after pgproxy has refused a statement.
// TestPoolsUnderInterventions runs the pools of docs/connecting.md through full pools, pauses, switchovers and crashes;
// -seed and -decks vary it. It and TestConnectingPage also need scripts/install-deps.sh frameworks.
// TestCancelThroughAnotherMember needs root, because it creates network namespaces.
//
//	go test ./test/drivers -run TestDirect
//	go test ./test/drivers -run TestThroughProxy/psycopg -v
//
// The tests fail if a tool is missing. They need Node.js 26, npm (which installs the packages in
// node/package-lock.json), Debian's /usr/bin/python3 with python3-psycopg, and PostgreSQL's client programs
// in the same directory as the server.
package drivers
