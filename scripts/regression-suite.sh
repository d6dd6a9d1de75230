#!/usr/bin/env bash
# Downloads the regression suite of the PostgreSQL version that is installed on this machine, or below ROOT, into
# DIRECTORY. It comes from the source package of Debian's postgresql-15. The script also compiles the C functions that the suite loads.
# usage: scripts/regression-suite.sh DIRECTORY [ROOT]
set -euo pipefail

version=$(dpkg-query --admindir="${2:-}/var/lib/dpkg" -W -f '${Version}' postgresql-15)
mkdir -p "$1"
cd "$1"
if [ "$(cat version 2>/dev/null)" = "$version" ]; then exit 0; fi
if [ -n "$(ls -A)" ] && [ ! -e .pgproxy-regression ]; then
	echo "regression suite: $PWD is not empty and was not created by this script" >&2
	exit 1
fi
touch .pgproxy-regression
rm -rf ./*

# Download sources from this machine's package mirror. Use separate package lists, so that the machine's do not change.
mkdir -p apt/lists/partial apt/cache/archives/partial
apt-get indextargets --format 'deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' 'Origin: Debian' |
	sort -u >apt/sources.list
apt=(-q -o "Dir::Etc::sourcelist=$PWD/apt/sources.list" -o Dir::Etc::sourceparts=/dev/null
	-o "Dir::State::lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt/cache" -o "APT::Sandbox::User=$(id -un)")
apt-get "${apt[@]}" update
# A mirror may lack the source of a security update. The suite of another minor release will do, because the test
# compares its results with those of a direct connection and not with the expected files.
for source in "$version" $(apt-cache "${apt[@]}" showsrc postgresql-15 | sed -n 's/^Version: //p'); do
	if apt-get "${apt[@]}" source --download-only "postgresql-15=$source"; then break; fi
done
tar -xjf postgresql-15_*.orig.tar.bz2 --strip-components=4 --wildcards '*/src/test/regress/*'

# Unpack the server headers instead of installing the package, which would pull in compilers.
apt-get -q -o "APT::Sandbox::User=$(id -un)" download "postgresql-server-dev-15=$version"
dpkg -x postgresql-server-dev-15_*.deb headers
gcc -shared -fPIC -O1 -Iheaders/usr/include/postgresql/15/server regress.c -o regress.so
cp /usr/lib/postgresql/15/lib/{autoinc,refint}.so .
rm -rf apt headers ./*.deb ./postgresql-15_*
echo "$version" >version
