// Package frameworks tests applications written with Django, SQLAlchemy, ActiveRecord, GORM, pgxpool,
// TypeORM, Sequelize and Knex. In both pool modes, each must get the same results through pgproxy as on a
// direct connection, without more logins on the server.
//
// Each application does typical work and prints its results: migrations, transactions with savepoints, bulk
// inserts, prepared statements, and a migration while all connections of its own pool are busy.
//
// test/acceptance is a separate module, so that pgproxy does not depend on these frameworks. make
// test-all PART=frameworks installs them.
//
//	cd test/acceptance && go test ./frameworks -run TestFrameworks/Django -v
package frameworks
