#!/bin/bash
# Builds DIRECTORY/debian.img, a root file system with systemd, PostgreSQL, DRBD and Pacemaker for the machines of run.sh.
#
#   ./debian.sh DIRECTORY
#
# build.sh must have filled the directory. Nothing is installed on this host.
set -euo pipefail
b=$(cd "$1" && pwd)
cd "$(dirname "$0")"
[ "$b/debian.img" -nt debian.sh ] && [ "$b/debian.img" -nt vmexec/main.go ] && exit 0
r=$b/debian
../../../scripts/clean-debian.sh "$r" drbd-utils kmod iproute2 e2fsprogs procps psmisc \
	pacemaker pacemaker-cli-utils corosync resource-agents pcs crmsh

mkdir -p "$r/lib/modules"
cp -a "$b"/uml/usr/lib/uml/modules/* "$r/lib/modules/"
cp "$b/vmexec" "$r/usr/local/bin/"
rm -f "$r/etc/hostname"
printf '127.0.0.1 localhost\n10.88.0.1 h1\n10.88.0.2 h2\n' >"$r/etc/hosts"

# Only the test of the migration enables Pacemaker. The other units would only cost CPU time.
systemctl --quiet --root "$r" disable corosync pacemaker
rm -f "$r"/etc/systemd/system/*.wants/{pcsd*,logd*,e2scrub*,getty*,*.timer}
systemctl --quiet --root "$r" mask getty.target

# Go programs must not use the processor's extensions in User-mode Linux.
printf '[Manager]\nDefaultEnvironment=GODEBUG=cpu.all=off\n' >"$r/etc/systemd/system.conf"
echo 'Defaults env_keep += GODEBUG' >"$r/etc/sudoers.d/go"

cat >"$r/usr/local/bin/lab" <<-'END'
	#!/bin/sh -e
	n=$(hostname | tr -d h)
	ln -s ubda /dev/sdb
	ip link set vec0 name eth0 up && ip address add 10.88.0.$n/24 dev eth0
	ip link set vec1 name eth1 up && ip address add 10.99.0.$n/24 dev eth1
END
chmod 755 "$r/usr/local/bin/lab"
cat >"$r/etc/systemd/system/lab.service" <<-END
	[Unit]
	Description=The machine's disk, network and commands
	Wants=network.target
	Before=network.target
	[Service]
	ExecStartPre=/usr/local/bin/lab
	ExecStart=/usr/local/bin/vmexec -listen :2000
	KillMode=process
	[Install]
	WantedBy=multi-user.target
END
systemctl --quiet --root "$r" enable lab

rm -f "$b/debian.img.new"
mke2fs -q -t ext4 -d "$r" "$b/debian.img.new" 1500M
mv "$b/debian.img.new" "$b/debian.img"
