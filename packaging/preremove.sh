#!/bin/sh
# dpkg calls this with "remove" or "upgrade", rpm with the number of versions that stay. An upgrade stops nothing. A
# PostgreSQL server that pgproxy has started keeps running in any case.
set -e
case "$1" in
remove) ;; # the services stay enabled until the purge, so that they start at boot again after a reinstallation
0) systemctl --no-reload disable pgproxy.service pgproxy-disk.service || true ;; # rpm has no purge
*) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl stop pgproxy.service pgproxy-disk.service || true
fi
