#!/bin/sh
# dpkg calls this script with "remove" or "upgrade". rpm passes the number of versions that remain installed. An upgrade
# does not stop the services. A PostgreSQL server that pgproxy has started always keeps running.
set -e
case "$1" in
remove) ;; # The services stay enabled until a purge, so that they start at boot after a reinstallation.
0) systemctl --no-reload disable pgproxy.service pgproxy-disk.service || true ;; # rpm has no purge
*) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl stop pgproxy.service pgproxy-disk.service || true
fi
