#!/usr/bin/env bash
# Prints the version of this checkout. Package managers sort the first three forms in this order:
#   1.0.0-dev.1500+g0123abc  before the first tag; 1.0.0 is the newest version in CHANGELOG.md
#   1.0.0                    at the tag v1.0.0
#   1.0.0+5.g0123abc         five commits after that tag
#   devel                    outside a Git repository
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
if tag=$(git describe --tags --match 'v[0-9]*' 2>/dev/null); then
	version=$(sed -E 's/^v//; s/-([0-9]+)-(g[0-9a-f]+)$/+\1.\2/' <<<"$tag")
elif commit=$(git rev-parse --short HEAD 2>/dev/null); then
	next=$(sed -nE 's/^## ([0-9]+\.[0-9]+\.[0-9]+)$/\1/p' CHANGELOG.md | head -n 1)
	version=${next:?CHANGELOG.md names no version}-dev.$(git rev-list --count HEAD)+g$commit
else
	echo devel
	exit
fi
if ! git diff --quiet HEAD; then
	if [[ $version == *+* ]]; then version+=.dirty; else version+=+dirty; fi
fi
echo "$version"
