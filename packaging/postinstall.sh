#!/bin/sh
# dpkg calls this script with "configure" and the previous version, if any. rpm passes the number of installed versions.
set -e
case "$1" in
configure | 1 | 2) ;;
*) exit 0 ;; # dpkg is rolling back a failed operation.
esac

# An upgrade does not restart the service. A restart closes this host's sessions between transactions and moves the virtual IP
# if it is here. Unattended upgrades could also restart all hosts at the same time.
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
	if systemctl is-active --quiet pgproxy.service; then
		echo "pgproxy: the service is still running the previous version. Restart it on one host at a time, and on the holder of the virtual IP last:"
		echo "    sudo systemctl restart pgproxy"
		if systemctl is-active --quiet pgproxy-disk.service; then
			echo "    sudo systemctl restart pgproxy-disk"
		fi
		echo "pgproxy: if that version is older than 1.5.0, follow /usr/share/doc/pgproxy/docs/old-releases.md instead"
	elif [ -e /etc/pgproxy/pgproxy.yaml ]; then
		# A removal stops the services. With rpm, and with the deb of 1.0.0, it also disables them.
		if systemctl is-enabled --quiet pgproxy.service; then
			echo "pgproxy: the service is enabled, but not running. To start it now:"
			echo "    sudo systemctl start pgproxy"
		else
			echo "pgproxy: the service is not running, and will not start at boot. To change both:"
			echo "    sudo systemctl enable --now pgproxy"
		fi
		echo "pgproxy: on a host with a DRBD disk, do the same for pgproxy-disk"
	fi
fi
if [ ! -e /etc/pgproxy/pgproxy.yaml ]; then
	echo "pgproxy: to start a cluster on this host, run: sudo pgproxy init --vip ADDRESS"
	echo "pgproxy: to add this host to a cluster, run the command that pgproxy token prints on a member"
	echo "pgproxy: or write /etc/pgproxy/pgproxy.yaml, then run: sudo systemctl enable --now pgproxy"
fi
if ! getent passwd postgres >/dev/null && ! grep -qs '^User=' /etc/systemd/system/pgproxy.service.d/*.conf; then
	echo "pgproxy: the service runs as the user postgres, which does not exist. pgproxy init and join take care of that. Without them, run:"
	echo "    sudo useradd -r postgres"
fi

# Files from a manual installation take precedence over the package's files.
for file in /etc/systemd/system/pgproxy.service /usr/local/bin/pgproxy /usr/local/bin/pgproxy-pcp; do
	if [ -e "$file" ]; then
		echo "pgproxy: $file overrides the file from this package. Remove it, then run: sudo systemctl daemon-reload"
	fi
done
