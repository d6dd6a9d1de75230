#!/usr/bin/env bash
# Downloads the newest build of the PostgreSQL in ROOT, which scripts/clean-debian.sh has created, and makes DIRECTORY an apt
# repository with it. The file Packages is empty if Debian has no newer build. It installs nothing on this machine.
# usage: scripts/minor-update.sh ROOT DIRECTORY
set -euo pipefail
directory=${2:?usage: scripts/minor-update.sh ROOT DIRECTORY}
root=$(realpath "$1")
status=$root/var/lib/dpkg/status
if [ -s "$directory/Packages" ] && [ "$directory/Packages" -nt "$status" ]; then exit 0; fi
suite=$(sed -n 's/^VERSION_CODENAME=//p' "$root/usr/lib/os-release") version=$(ls "$root/usr/lib/postgresql")
mkdir -p "$directory"
cd "$directory"
rm -f Packages ./*.deb
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial

# source_line LABEL SUITE uses this machine's package mirror.
source_line() {
	site=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' "Label: $1" | sort -u | head -n 1)
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${site:?no apt source with the label $1 is known; run apt-get update} $2 main"
}
{
	source_line Debian "$suite"
	source_line Debian-Security "$suite-security"
} >"$work/sources.list"
apt=(-qq -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=/dev/null -o "Dir::State::lists=$work/lists"
	-o "Dir::State::status=$status" -o "Dir::Cache=$work" -o "APT::Sandbox::User=$(id -un)" -o Debug::NoLocking=true
	-o Acquire::Languages=none -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false)
apt-get "${apt[@]}" --error-on=any update
packages=$(apt-get "${apt[@]}" --simulate --no-install-recommends install "postgresql-$version" "postgresql-client-$version" libpq5 | awk '$1 == "Inst" {print $2}')
if [ -n "$packages" ]; then apt-get "${apt[@]}" download $packages; else echo "$suite has no newer build of PostgreSQL $version" >&2; fi

for package in $packages; do
	mv "$package"_*.deb "$package.deb"
	dpkg-deb --field "$package.deb"
	printf '%s\n' "Filename: ./$package.deb" "Size: $(stat -c %s "$package.deb")" "SHA256: $(sha256sum <"$package.deb" | cut -d' ' -f1)" ''
done >"$work/Packages"
mv "$work/Packages" .
