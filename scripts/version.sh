#!/usr/bin/env bash
# Prints the version of this checkout, which is the content of internal/version/VERSION:
#   1.2.0             up to the tag v1.2.0, and outside a Git repository
#   1.2.0+5.g0123abc  five commits after that tag, so that package managers sort it higher
# Uncommitted changes add "dirty".
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=$(<internal/version/VERSION)
if tag=$(git describe --tags --match "v$version" 2>/dev/null); then
	version=$(sed -E 's/^v//; s/-([0-9]+)-(g[0-9a-f]+)$/+\1.\2/' <<<"$tag")
fi
if git rev-parse HEAD &>/dev/null && ! git diff --quiet HEAD; then
	if [[ $version == *+* ]]; then version+=.dirty; else version+=+dirty; fi
fi
echo "$version"
