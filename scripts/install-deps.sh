#!/usr/bin/env bash
# Installs the missing Debian packages that a make target needs. With CI=true, it also upgrades the installed
# PostgreSQL to its latest minor release.
# usage: scripts/install-deps.sh demo|test|bench|failover|clients|patroni|migration|frameworks|applications|regress|restore|packages|release
set -euo pipefail

# Succeeds if PostgreSQL 15 or newer is installed with its tools, in a standard package location or in PATH.
have_postgres() {
	local postgres version
	for postgres in /usr/lib/postgresql/*/bin/postgres /usr/pgsql-*/bin/postgres "$(command -v postgres || true)"; do
		if [ -x "$postgres" ] && [ -x "${postgres%/*}/initdb" ] && [ -x "${postgres%/*}/pgbench" ]; then
			version=$("$postgres" --version | grep -oE '[0-9]+' | head -n 1)
			if [ "$version" -ge 15 ]; then return 0; fi
		fi
	done
	return 1
}
have() { command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ]; }
# Use Debian's /usr/bin/python3, because other Python installations do not see Debian's packages.
have_psycopg() { /usr/bin/python3 -c 'import psycopg' 2>/dev/null; }
have_python() { /usr/bin/python3 -c "import $1" 2>/dev/null; }
have_gem() { /usr/bin/ruby -e "require '$1'" 2>/dev/null; }
have_php() { php --ri "$1" >/dev/null 2>&1; }
have_headers() { [ -e /usr/include/stdlib.h ]; }

peers=$(dirname "$0")/../bin/peers # the proxies that the benchmark and the migration tests compare pgproxy with
packages=()
need() { # need CHECK PACKAGE...
	local check=$1
	shift
	$check || packages+=("$@")
}

# Debian's Node.js is too old, so this script does not install it.
require_node() {
	local found
	found=$(node --version 2>/dev/null) || found=none
	if ! [[ $found =~ ^v([0-9]+) ]] || [ "${BASH_REMATCH[1]}" -lt 26 ] || ! have npm; then
		echo "install-deps: the tests need Node.js 26 or newer and npm in PATH (found Node.js: $found)" >&2
		exit 1
	fi
}

# Prints postgresql-15 if the distribution has it (Debian 12), and the distribution's default package otherwise.
postgres_package() {
	if apt-cache show postgresql-15 >/dev/null 2>&1; then echo postgresql-15; else echo postgresql; fi
}

# CI must test the minor release that a new user would get. Requesting the installed PostgreSQL packages again upgrades
# them. Held packages are not upgraded, and nothing is upgraded outside CI.
need_newest_postgres() {
	if [ "${CI:-}" != true ]; then return 0; fi
	mapfile -t -O "${#packages[@]}" packages < <(
		dpkg-query -W -f '${db:Status-Abbrev} ${source:Package} ${binary:Package}\n' 2>/dev/null |
			awk '$1 == "ii" && $2 ~ /^postgresql-[0-9]+$/ {print $3}'
	)
}

case ${1:-} in
demo | test | bench | failover | clients | patroni | migration | frameworks | applications | regress | restore | packages | release) ;;
*)
	echo "usage: $0 demo|test|bench|failover|clients|patroni|migration|frameworks|applications|regress|restore|packages|release" >&2
	exit 2
	;;
esac

want_postgres=false
have_postgres || want_postgres=true
need "have psql" postgresql-client
case $1 in
demo | test | failover | clients | patroni | applications | packages) # hosts in network namespaces
	need "have nsenter" util-linux
	need "have ip" iproute2
	;;
esac
case $1 in
test | clients) # drivers
	need "have python3" python3
	need have_psycopg python3-psycopg
	require_node
	;;
esac
case $1 in
failover | patroni | test) need "have nft" nftables ;; # to partition the network between two hosts
esac
case $1 in
failover)
	need "have gcc" gcc # to imitate slow disks
	need have_headers libc6-dev
	need "have mkfs.ext4" e2fsprogs
	need "have fence_dummy" fence-agents
	need "have pgbackrest" pgbackrest
	;;
test)
	need "have gcc" gcc
	need have_headers libc6-dev
	need "have systemd-analyze" systemd
	need "have promtool" prometheus
	need "have pcp_node_info" pgpool2
	need "have haproxy" haproxy
	need "have chromium" chromium # to test the status page
	;;
restore)
	need "have pgbackrest" pgbackrest
	need "have barman" barman
	;;
clients)
	need "have pgpool" pgpool2
	;;
patroni)
	need "have patroni" patroni
	need "have_python etcd" python3-etcd
	need "have etcd" etcd-server
	need "have haproxy" haproxy
	;;
frameworks)
	need have_psycopg python3-psycopg # for the soak test
	need "have_python psycopg_pool" python3-psycopg-pool
	need "have_python asyncpg" python3-asyncpg
	need "have_python psycopg2" python3-psycopg2
	need "have_python django" python3-django
	need "have_python sqlalchemy" python3-sqlalchemy
	need "have_python alembic" python3-alembic
	need "have javac" default-jdk-headless
	need "test -e /usr/share/java/postgresql.jar" libpostgresql-jdbc-java
	need "test -e /usr/share/java/HikariCP.jar" libhikaricp-java
	need "have_gem pg" ruby-pg
	need "have_gem active_record" ruby-activerecord
	require_node
	;;
applications)
	# The tests use the web servers of PHP and Ruby. micro-httpd and php-cgi keep apt from installing Apache.
	need "test -e /usr/share/mediawiki" mediawiki micro-httpd php-cgi
	need "have_php pgsql" php-cli php-pgsql
	need "have_php apcu" php-apcu
	need "test -e /usr/share/redmine" redmine redmine-pgsql dbconfig-no-thanks
	need "have_gem webrick" ruby-webrick
	need "have_python psycopg2" python3-psycopg2
	need "have_python django" python3-django
	;;
packages)
	need "have mmdebstrap" mmdebstrap
	need "have pcp_node_count" pgpool2
	;;
release)
	need "have qemu-aarch64-static" qemu-user-static # to run binaries of the other architecture
	if [ -n "${SIGNING_KEY:-}" ]; then
		need "have gpg" gnupg
		need "have apt-ftparchive" apt-utils
		need "have rpmsign" rpm
		need "have createrepo_c" createrepo-c
	fi
	;;
regress)
	need "have gcc" gcc
	need have_headers libc6-dev
	need "have bzip2" bzip2
	;;
bench)
	need "have haproxy" haproxy
	need "have valgrind" valgrind
	;;
esac
case $1 in
bench | migration)
	# Use Debian's newest versions, including a pgbench that supports \syncpipeline. Remove $peers to update them.
	if [ ! -e "$peers/bin/odyssey" ]; then
		"$(dirname "$0")/debian-programs.sh" sid "$peers" \
			'usr/sbin/pgbouncer usr/sbin/pgpool usr/bin/odyssey usr/lib/postgresql/*/bin/pgbench' pgbouncer pgpool2 odyssey postgresql
	fi
	;;
esac

need_newest_postgres

if [ "${#packages[@]}" -eq 0 ] && ! $want_postgres; then
	exit 0
fi

say() { echo "install-deps: $*" >&2; }
if ! have apt-get; then
	say "apt-get not found; install these packages manually: ${packages[*]:-} $($want_postgres && echo 'PostgreSQL 15 or newer (server and pgbench)')"
	exit 1
fi
if [ "$(id -u)" -eq 0 ]; then
	root() { "$@"; }
elif have sudo; then
	root() { sudo "$@"; }
else
	say "not running as root and sudo not found; install these packages as root: ${packages[*]:-} $($want_postgres && echo 'postgresql')"
	exit 1
fi
# Another apt may be running, for example right after boot. apt waits for the dpkg lock but not for the lock on its
# package lists, so apt_update retries.
apt_install() {
	local before unit status=0
	before=$(enabled_services)
	root env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 install -y -q --no-install-recommends "$@" || status=$?
	# Debian enables the services of a new package. Only the tests use these, so they must not start at the next boot.
	for unit in $(comm -13 <(echo "$before") <(enabled_services)); do
		say "disabling $unit"
		root rm -f "$wanted/$unit"
	done
	return $status
}
wanted=/etc/systemd/system/multi-user.target.wants
enabled_services() {
	if [ -d $wanted ]; then find $wanted -name '*.service' -printf '%f\n' | sort; fi
}
apt_update() {
	for _ in {1..24}; do
		if root apt-get update -q; then return 0; fi
		sleep 5
	done
	return 1
}

# Keep the packages from starting their services, because the tests start servers on their own ports. invoke-rc.d
# consults this file (Debian policy 9.3.3.1).
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
	trap 'root rm -f "$policy"' EXIT
	printf '#!/bin/sh\nexit 101\n' | root tee "$policy" >/dev/null
	root chmod 755 "$policy"
fi

apt_update
if $want_postgres; then
	# Do not create the cluster "main", which would use memory and port 5432 on a machine that is only trying pgproxy.
	# An existing configuration is left unchanged.
	conf=/etc/postgresql-common/createcluster.conf
	if [ ! -e "$conf" ]; then
		apt_install postgresql-common
		root sed -i 's/^#\?create_main_cluster *=.*/create_main_cluster = false/' "$conf"
	fi
	packages+=("$(postgres_package)")
fi
say "installing ${packages[*]}"
apt_install "${packages[@]}"
