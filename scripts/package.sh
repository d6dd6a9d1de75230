#!/usr/bin/env bash
# Builds deb and rpm packages from compiled binaries: pgproxy, and pgproxy-demo if its binary exists.
# usage: scripts/package.sh VERSION ARCHITECTURE PROGRAMS DIRECTORY
# ARCHITECTURE is a GOARCH value. PROGRAMS is the directory with the binaries and, optionally, a bill of materials
# PROGRAM.cdx.json for each. Set FORMATS=deb to build only the deb.
set -euo pipefail
if [ $# -ne 4 ]; then
	echo "usage: $0 VERSION ARCHITECTURE PROGRAMS DIRECTORY" >&2
	exit 2
fi
version=$1 arch=$2 programs=$(realpath "$3") out=$(realpath "$4")
source=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
nfpm=$source/bin/tools/nfpm

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir "$stage"/{bin,man,completions,doc,demo-doc}
for program in pgproxy pgproxy-pcp pgproxy-demo; do
	doc=$stage/doc
	if [ $program = pgproxy-demo ]; then doc=$stage/demo-doc; fi
	if [ -e "$programs/$program" ]; then cp "$programs/$program" "$stage/bin/"; fi
	if [ -e "$programs/$program.cdx.json" ]; then cp "$programs/$program.cdx.json" "$doc/"; fi
done
cp "$source"/packaging/*.sh "$source"/systemd/{pgproxy{,-disk}.service,needrestart.conf} "$source/configs/pgproxy.schema.json" "$stage/"
gzip -9n <"$source/configs/pgproxy.yaml.5" >"$stage/man/pgproxy.yaml.5.gz"
cp -r "$source"/{README.md,CHANGELOG.md,docs,configs/pgproxy.yaml,systemd/50-pgproxy.rules,deploy} "$stage/doc/"
cp "$source/LICENSE" "$stage/doc/copyright"
cp "$source/LICENSE" "$stage/demo-doc/copyright"

# The binaries generate their own man pages and completions. For a foreign architecture, build native binaries for that.
native=$stage/bin
if [ "$arch" != "$(go env GOHOSTARCH)" ]; then
	native=$stage/native
	(cd "$source" && CGO_ENABLED=0 GOOS='' GOARCH='' go build -trimpath -ldflags "-s -w -X main.version=$version" -o "$native/" ./cmd/...)
fi
packages=(pgproxy)
"$native/pgproxy" man | gzip -9n >"$stage/man/pgproxy.1.gz"
if [ -e "$stage/bin/pgproxy-demo" ]; then
	packages+=(pgproxy-demo)
	"$native/pgproxy-demo" man | gzip -9n >"$stage/man/pgproxy-demo.1.gz"
fi
for program in pgproxy pgproxy-pcp; do
	for shell in bash zsh fish; do
		"$native/$program" completion "$shell" >"$stage/completions/$program.$shell"
	done
done

# Fix timestamps and modes, so that the packages are reproducible.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$source" log -1 --format=%ct)}
find "$stage" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
chmod -R u=rwX,go=rX "$stage"
cd "$stage"
for package in "${packages[@]}"; do
	for format in ${FORMATS:-deb rpm}; do
		PACKAGE_ARCH=$arch PACKAGE_VERSION=$version "$nfpm" package -f "$source/packaging/$package.yaml" -p "$format" -t "$out/"
	done
done
