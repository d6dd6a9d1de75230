#!/usr/bin/env bash
# Prints a warning if VERSION is older than the Go that a release needs. It uses no network.
# usage: scripts/warn-old-go.sh VERSION, with the output of `go env GOVERSION`
set -euo pipefail

# Raise this version whenever `make release` reports a vulnerability in Go's standard library. It is not a toolchain
# line in go.mod, because every other target would then download that Go.
needed=go1.27.5

version=${1:?usage: scripts/warn-old-go.sh VERSION}
if ! printf '%s\n' "$needed" "$version" | sort --version-sort --check=quiet; then
	echo "warning: the packages were built with $version, whose standard library may lack security fixes." >&2
	echo "Before you install them in production, build them with: GOTOOLCHAIN=$needed make package" >&2
fi
