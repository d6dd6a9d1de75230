#!/bin/sh
# dpkg and rpm call this script after removing or replacing the files. Only dpkg has "purge", which also disables the
# services and removes the configuration, the secrets and pgproxy's state.
set -e
if [ "$1" = purge ]; then
	# Remove the links directly, because systemctl cannot disable a unit whose file has been removed.
	for unit in pgproxy.service pgproxy-disk.service; do
		rm -f /etc/systemd/system/*.wants/"$unit" /etc/systemd/system/*.requires/"$unit"
	done
	# pgproxy init and join have written these drop-ins.
	for file in /etc/systemd/system/pgproxy.service.d/pg_hba.conf /etc/systemd/system/postgresql.service.d/pgproxy.conf \
		/etc/systemd/system/*.service.d/zz-pgproxy*.conf; do
		rm -f "$file"
		rmdir "${file%/*}" 2>/dev/null || true
	done
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
fi
if [ "$1" != purge ]; then
	exit 0
fi
data=$(sed -n 's/^ *data_directory: *"\{0,1\}\([^"]*\).*/\1/p' /etc/pgproxy/pgproxy.yaml 2>/dev/null | head -n 1)
for dir in /etc/pgproxy /var/lib/pgproxy /var/lib/pgproxy-shared; do
	if [ ! -d "$dir" ]; then
		continue
	fi
	# Never remove a PostgreSQL data directory, even though none should be here.
	if [ -n "$(find "$dir" -name PG_VERSION -print -quit)" ]; then
		echo "pgproxy: not removing $dir, because it contains a PostgreSQL data directory"
	elif grep -qs "passfile=$dir/" /var/lib/postgresql/*/*/postgresql.auto.conf "$data/postgresql.auto.conf"; then
		echo "pgproxy: not removing $dir, because a standby on this host uses a password file in it"
	else
		rm -rf "$dir"
	fi
done
