#!/usr/bin/env bash
# Prints the directory for the temporary files of the short tests: TMPDIR if it is set, and otherwise /dev/shm if that
# has room and allows programs. The tests copy and sync hundreds of data directories, which costs less in memory.
set -euo pipefail
if [ -n "${TMPDIR:-}" ]; then
	echo "$TMPDIR"
elif [ "$(df --output=avail -BG /dev/shm | tr -dc 0-9)" -ge 6 ] && ! findmnt -O +noexec /dev/shm >/dev/null; then
	echo /dev/shm
else
	echo "the tests use /tmp, because /dev/shm has less than 6 GiB free or forbids programs" >&2
	echo /tmp
fi
