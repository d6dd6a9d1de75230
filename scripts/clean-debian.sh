#!/usr/bin/env bash
# Creates a clean Debian 12 root file system with systemd and PostgreSQL in DIRECTORY, for the package tests. It installs
# nothing on this machine. It needs root. SUITE selects another release.
# usage: [SUITE=trixie] scripts/clean-debian.sh DIRECTORY [PACKAGE...]
set -euo pipefail
directory=${1:?usage: scripts/clean-debian.sh DIRECTORY [PACKAGE...]}
shift
if grep -qsx "Package: postgresql" "$directory/var/lib/dpkg/status"; then exit 0; fi
rm -rf "$directory.new"
mkdir -p "$(dirname "$directory")"
# Use this machine's package mirror if one is configured, and Debian's default otherwise.
site=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' 'Label: Debian' | sort -u | head -n 1)
# force-unsafe-io is acceptable because an incomplete directory is discarded.
mmdebstrap --quiet --variant=apt --include="$(IFS=,; echo "systemd,sudo,postgresql${*:+,$*}")" --dpkgopt=force-unsafe-io \
	--aptopt='APT::Sandbox::User "root"' "${SUITE:-bookworm}" "$directory.new" ${site:+"$site"}
if [ -e "$directory/etc/debian_version" ]; then rm -rf "$directory"; fi # It was made with fewer packages.
mv "$directory.new" "$directory"
