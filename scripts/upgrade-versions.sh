#!/usr/bin/env bash
# Unpacks the PostgreSQL versions for the tests of pgproxy upgrade into DIRECTORY/VERSION. 17 and 18 get pgvector, and
# 18 also pgBackRest. It needs micromamba, and installs nothing on this machine.
# usage: scripts/upgrade-versions.sh DIRECTORY
set -euo pipefail

directory=${1:?usage: $0 DIRECTORY}
unpack() {
	version=$1 suites=$2
	shift 2
	if [ -x "$directory/$version/bin/postgres" ]; then return; fi
	"$(dirname "$0")/debian-programs.sh" "$suites" "$directory/$version" "usr/lib/postgresql/$version/bin/* ${programs:-}" "postgresql-$version" "$@"
	rm -f "$directory/$version/usr/lib/postgresql/$version/lib"/llvmjit*.so # LLVM was not unpacked, so disable JIT.
}
unpack 13 'bullseye bullseye-security'
unpack 17 'trixie trixie-security' postgresql-17-pgvector
programs=usr/bin/pgbackrest unpack 18 forky postgresql-18-pgvector pgbackrest
"$(dirname "$0")/postgres-version.sh" 19 "$directory/19"

# The upgrade from 17 starts with an earlier minor release. 17.12 adds an option to each column that 18.6 cannot restore.
if [ ! -e "$directory/17.10/usr/share/postgresql/17" ]; then
	micromamba create -q -y -p "$(realpath "$directory")/17.10/conda" -c conda-forge postgresql=17.10 pgvector
	mkdir -p "$directory"/17.10/usr/{lib,share}/postgresql
	ln -sfn ../../../conda "$directory/17.10/usr/lib/postgresql/17"
	ln -sfn ../../../conda/share "$directory/17.10/usr/share/postgresql/17"
fi
