#!/usr/bin/env bash
# Unpacks another major version of PostgreSQL into DIRECTORY, with its libraries, from the Debian release that ships
# that version. It installs nothing on this machine. The binaries are in DIRECTORY/bin.
# usage: scripts/postgres-version.sh 13|15|17|18 DIRECTORY
set -euo pipefail

case ${1:-} in
13) suites='bullseye bullseye-security' ;;
15) suites='bookworm bookworm-security' ;;
17) suites='trixie trixie-security' ;;
18) suites=forky ;;
*)
	echo "usage: $0 13|15|17|18 DIRECTORY" >&2
	exit 2
	;;
esac
directory=${2:?usage: $0 VERSION DIRECTORY}
if [ -x "$directory/bin/postgres" ] && "$directory/bin/postgres" --version; then exit 0; fi
"$(dirname "$0")/debian-programs.sh" "$suites" "$directory" "usr/lib/postgresql/$1/bin/*" "postgresql-$1"
rm -f "$directory/usr/lib/postgresql/$1/lib"/llvmjit*.so # LLVM was not unpacked, so disable JIT.
"$directory/bin/postgres" --version
