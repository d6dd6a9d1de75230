#!/usr/bin/env bash
# Unpacks binaries from another Debian release into DIRECTORY, together with all their libraries. It installs nothing
# on this machine.
# usage: scripts/debian-programs.sh RELEASE DIRECTORY PROGRAMS PACKAGE...
# RELEASE is one or more suites, such as 'trixie trixie-security'. PROGRAMS is a list of path patterns within the
# packages, such as 'usr/sbin/pg*'. DIRECTORY/bin gets a link to each match.
set -euo pipefail

if [ $# -lt 4 ]; then
	echo "usage: $0 RELEASE DIRECTORY PROGRAMS PACKAGE..." >&2
	exit 2
fi
suites=$1 directory=$2 programs=$3
shift 3
mkdir -p "$directory"
cd "$directory"
if [ -n "$(ls -A)" ] && [ ! -e .unpacked-by-pgproxy ]; then
	echo "debian programs: $PWD is not empty and was not created by this script" >&2
	exit 1
fi
touch .unpacked-by-pgproxy
rm -rf ./*

# Use this machine's package mirror, but keep separate package lists. The machine's own lists must not change, and a
# new machine may have none.
mkdir -p apt/lists/partial apt/machine/partial apt/cache/archives/partial
touch apt/status
machine=(-q -o "APT::Sandbox::User=$(id -un)")
if [ -z "$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian')" ]; then
	machine+=(-o "Dir::State::lists=$PWD/apt/machine" -o "Dir::Cache=$PWD/apt/cache")
	apt-get "${machine[@]}" update
fi
for suite in $suites; do
	label=Debian
	if [[ $suite == *-security ]]; then label=Debian-Security; fi
	site=$(apt-get "${machine[@]}" indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' "Label: $label" | sort -u | head -n 1)
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${site:?no apt source with the label $label is configured} $suite main"
done >apt/sources.list
apt=(-q -o "Dir::Etc::sourcelist=$PWD/apt/sources.list" -o Dir::Etc::sourceparts=/dev/null
	-o "Dir::State::lists=$PWD/apt/lists" -o "Dir::State::status=$PWD/apt/status" -o "Dir::Cache=$PWD/apt/cache"
	-o "APT::Sandbox::User=$(id -un)" -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false)
apt-get "${apt[@]}" update

# Select the requested packages, those of PostgreSQL and Python, and the libraries. Skip the JIT compiler and
# packages that are needed only for installation. Name their versions, because PACKAGE/SUITE may have chosen them.
packages=$(apt-get "${apt[@]}" --simulate --no-install-recommends install "$@" |
	awk -v wanted=" $* " '$1 == "Inst" && $2 !~ /^lib(llvm|perl|z3|.*-perl$)/ &&
		(index(wanted, " " $2 " ") || $2 ~ /^(postgresql-(client-)?[0-9]+|lib.*|python3.*|zlib1g)$/) {print $2 "=" substr($3, 2)}')
mkdir packages
(cd packages && apt-get "${apt[@]}" download $packages)
(cd packages && apt-get "${machine[@]}" download patchelf)
for package in packages/*.deb; do
	dpkg -x "$package" .
done
rm -rf apt packages

# Patch the binaries to load the C library and all other libraries from this directory.
loader=$(find "$PWD" -name 'ld-linux-*.so.*' | head -n 1)
libraries=$(find "$PWD" -type d -path '*/lib/*-linux-gnu*' -prune | paste -sd:)
mkdir links
for program in $programs; do
	if [ "$(head -c 4 "$program")" = $'\x7fELF' ]; then
		usr/bin/patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$libraries" "$program"
	fi
	ln -s "../$program" links
done
mv links bin # bin appears last, so its presence means that the directory is complete.
