#!/usr/bin/env bash
# Builds what is published into a directory, for each architecture: a deb and an rpm, an archive with the static
# programs, the reference configuration and the units, a container image (an OCI archive), and what they are made of
# (CycloneDX), which is in each of them, too; and the checksums. It ends when a known vulnerability reaches the code, or a
# program does not run; qemu runs those of the other architecture.
# usage: scripts/release.sh VERSION DIRECTORY
# VULNDB=file:///... is a copy of the vulnerability database, where there is no internet.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=${1:?usage: scripts/release.sh VERSION DIRECTORY}
out=${2:?usage: scripts/release.sh VERSION DIRECTORY}
tools=$PWD/bin/tools

case $version in
*dirty | devel)
	echo "release: version $version: commit first, so that everybody can build the same" >&2
	exit 1
	;;
esac
"$tools/govulncheck" ${VULNDB:+-db "$VULNDB"} ./...

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
new=$work/new
mkdir -p "$out" "$new"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
for arch in amd64 arm64; do
	name=pgproxy-$version-linux-$arch
	dir=$work/$arch
	mkdir "$dir"
	programs=$dir/programs
	CGO_ENABLED=0 GOOS=linux GOARCH=$arch go build -trimpath -ldflags "-s -w -X main.version=$version" -o "$programs/" ./cmd/...
	case $arch in
	"$(go env GOHOSTARCH)") emulator=() ;;
	amd64) emulator=(qemu-x86_64-static) ;;
	arm64) emulator=(qemu-aarch64-static) ;;
	esac
	for program in pgproxy pgproxy-pcp pgproxy-demo; do
		"${emulator[@]}" "$programs/$program" --help >"$dir/help"
	done
	"${emulator[@]}" "$programs/pgproxy" check -c configs/pgproxy.yaml
	for program in pgproxy pgproxy-pcp pgproxy-demo; do
		# It takes the architecture from its environment, not from the program.
		GOOS=linux GOARCH=$arch "$tools/cyclonedx-gomod" bin -std -json -version "$version" -output "$programs/$program.cdx.json" "$programs/$program"
	done

	scripts/package.sh "$version" "$arch" "$programs" "$new"
	go -C tools run ./image "$version" "$arch" "$SOURCE_DATE_EPOCH" "$new/$name.oci.tar" "$programs" \
		"$PWD/LICENSE" "$programs/pgproxy.cdx.json" "$programs/pgproxy-pcp.cdx.json"

	mkdir -p "$dir/$name/bin"
	cp "$programs"/{pgproxy,pgproxy-pcp,pgproxy-demo} "$dir/$name/bin/"
	cp -r "$programs"/*.cdx.json README.md LICENSE CHANGELOG.md configs/pgproxy.yaml systemd deploy docs "$dir/$name/"
	# The same commit makes the same archive.
	tar -C "$dir" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$name" |
		gzip -n >"$new/$name.tar.gz"
done
(cd "$new" && sha256sum -- * >"$work/SHA256SUMS")
mv "$new"/* "$work/SHA256SUMS" "$out/"
echo "release: $out has $version"
