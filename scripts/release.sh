#!/usr/bin/env bash
# Builds the release artifacts in DIRECTORY, with a checksum file. For each architecture, these are a deb, an rpm, a
# container image (an OCI archive), and a tar archive with the static binaries, the reference configuration and the
# systemd units. Each includes a CycloneDX bill of materials. The script fails if the code is affected by a known
# vulnerability or if a binary does not run. It uses qemu to run binaries of the other architecture.
# usage: scripts/release.sh VERSION DIRECTORY
# With SIGNING_KEY set to a GnuPG key, scripts/sign-release.sh also signs the files and makes repositories.
# Without internet access, set VULNDB=file:///... to a copy of the vulnerability database.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=${1:?usage: scripts/release.sh VERSION DIRECTORY}
out=${2:?usage: scripts/release.sh VERSION DIRECTORY}
tools=$PWD/bin/tools

if [[ $version == *dirty ]] || ! git rev-parse HEAD &>/dev/null; then
	echo "release: version $version is not reproducible; build from a Git checkout without uncommitted changes" >&2
	exit 1
fi
if tag=$(git describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null) && [ "$tag" != "v$version" ]; then
	echo "release: this commit has the tag $tag, but its version is $version; correct internal/version/VERSION" >&2
	exit 1
fi
if [ -n "${SIGNING_KEY:-}" ] && ! gpg --local-user "$SIGNING_KEY" --detach-sign </dev/null >/dev/null; then
	echo "release: gpg cannot sign with SIGNING_KEY=$SIGNING_KEY; gpg --list-secret-keys shows your keys" >&2
	exit 1
fi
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
		# cyclonedx-gomod reads the architecture from the environment, not from the binary.
		GOOS=linux GOARCH=$arch "$tools/cyclonedx-gomod" bin -std -json -version "$version" -output "$programs/$program.cdx.json" "$programs/$program"
	done

	scripts/package.sh "$version" "$arch" "$programs" "$new"
	go -C tools run ./image "$version" "$arch" "$SOURCE_DATE_EPOCH" "$new/$name.oci.tar" "$programs" \
		"$PWD/LICENSE" "$programs/pgproxy.cdx.json" "$programs/pgproxy-pcp.cdx.json"

	mkdir -p "$dir/$name/bin"
	cp "$programs"/{pgproxy,pgproxy-pcp,pgproxy-demo} "$dir/$name/bin/"
	cp -r "$programs"/*.cdx.json README.md LICENSE CHANGELOG.md configs/pgproxy.{yaml,yaml.5,schema.json} systemd deploy docs "$dir/$name/"
	# Fix the order, owners and timestamps, so that the archive is reproducible.
	tar -C "$dir" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$name" |
		gzip -n >"$new/$name.tar.gz"
done
if [ -n "${SIGNING_KEY:-}" ]; then
	scripts/sign-release.sh "$SIGNING_KEY" "$new"
else
	(cd "$new" && sha256sum -- pgproxy* >SHA256SUMS)
	echo "release: nothing is signed, because SIGNING_KEY is not set"
fi
rm -rf "$out/repository" "$out/SHA256SUMS.asc" "$out/pgproxy.asc" # They belong to an earlier build.
mv "$new"/* "$out/"
echo "release: built $version in $out"
