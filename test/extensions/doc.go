// Package extensions tests routing, pooling and pool.prepare in a database that has pgvector, PostGIS, TimescaleDB,
// pg_cron, pg_partman, pgaudit and all contrib modules. Its test is long, and needs an installation that has them:
//
//	scripts/postgres-extensions.sh bin/extensions
//	PGPROXY_POSTGRES=$PWD/bin/extensions/bin go test ./test/extensions
package extensions
