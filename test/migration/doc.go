// Package migration checks pgproxy import against real PgBouncer and pgpool-II.
//
// TestPgBouncer and TestPgpool generate configurations from seeds. They start the old product with each one, and
// pgproxy with the imported one, in front of the same PostgreSQL servers. A matrix of clients then tries both:
//
//  1. pgproxy must not admit a client that the old product refuses to authenticate.
//  2. A client that both admit must reach the same server and database as the same role.
//  3. If pgproxy refuses a client that the old product admits, the first section of the import's summary must
//     name a difference that concerns this client.
//  4. A crowd of equal clients must get the same number of server connections, unless that section says
//     otherwise.
//
// TestTimeouts, TestWaitTimeout and TestIdleLogins compare in the same way what happens as time passes.
//
// The tests take both products from bin/peers, which scripts/install-deps.sh migration fills. To repeat one
// configuration, use -run 'TestPgBouncer/seed=17$'.
package migration
