#!/usr/bin/env bash
# Unpacks another major version of PostgreSQL into DIRECTORY, with its libraries, from the Debian release that ships
# that version. No release ships 14 or 16, so they come from conda-forge and need micromamba. The script installs
# nothing on this machine. The binaries are in DIRECTORY/bin.
# usage: scripts/postgres-version.sh 13|14|15|16|17|18|19 DIRECTORY
set -euo pipefail

suites='' packages=()
case ${1:-} in
13) suites='bullseye bullseye-security' ;;
14 | 16) ;;
15) suites='bookworm bookworm-security' ;;
17) suites='trixie trixie-security' ;;
18) suites=forky ;;
19) # Debian has only the release candidate. Its libpq needs the C library of the same suite.
	suites='sid experimental'
	packages=({libpq5,libc6,libc-gconv-modules-extra,locales,libc-bin,libc-l10n}/experimental)
	;;
*)
	echo "usage: $0 13|14|15|16|17|18|19 DIRECTORY" >&2
	exit 2
	;;
esac
directory=${2:?usage: $0 VERSION DIRECTORY}
if [ -x "$directory/bin/postgres" ] && "$directory/bin/postgres" --version; then exit 0; fi
if [ -n "$suites" ]; then
	"$(dirname "$0")/debian-programs.sh" "$suites" "$directory" "usr/lib/postgresql/$1/bin/*" "postgresql-$1" "${packages[@]}"
	rm -f "$directory/usr/lib/postgresql/$1/lib"/llvmjit*.so # LLVM was not unpacked, so disable JIT.
elif command -v micromamba >/dev/null; then
	micromamba create -q -y -p "$(realpath -m "$directory")" --override-channels -c conda-forge "postgresql=$1"
else
	echo "install micromamba, or put the programs of PostgreSQL $1 into $directory/bin" >&2
	exit 1
fi
"$directory/bin/postgres" --version
