#!/usr/bin/env bash
# Unpacks PostgreSQL 18 with the extensions that test/extensions needs into DIRECTORY. It installs nothing on this
# machine. The binaries are in DIRECTORY/bin.
# usage: scripts/postgres-extensions.sh DIRECTORY
set -euo pipefail

directory=${1:?usage: $0 DIRECTORY}
if [ -e "$directory/complete" ]; then exit 0; fi
"$(dirname "$0")/debian-programs.sh" forky "$directory" 'usr/lib/postgresql/18/bin/*' postgresql-18 \
	postgresql-18-{pgvector,postgis-3,postgis-3-scripts,timescaledb,cron,partman,pgaudit}
cd "$directory"
# An installation would provide these names through update-alternatives and the default library path.
for control in usr/share/postgresql/18/extension/*-3.control; do
	mv "$control" "${control%-3.control}.control"
done
ln -sr usr/lib/*.so.* usr/lib/*-linux-gnu/{blas,lapack}/*.so.* usr/lib/*-linux-gnu/
touch complete
