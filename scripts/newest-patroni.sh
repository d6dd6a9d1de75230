#!/usr/bin/env bash
# Unpacks the Patroni of Debian's unstable release into DIRECTORY, together with its Python. DIRECTORY/bin gets patroni
# and patronictl. The script does nothing if they exist; remove DIRECTORY to update them.
# usage: scripts/newest-patroni.sh DIRECTORY
set -euo pipefail

directory=$(realpath -m "${1:?usage: $0 DIRECTORY}")
if [ -e "$directory/bin/patroni" ]; then exit 0; fi
"$(dirname "$0")/debian-programs.sh" sid "$directory" 'usr/bin/python3.*[0-9]' patroni python3-etcd
python=$(realpath "$directory/usr/bin/python3")
# The user postgres cannot write here, so compile the modules now and not at every start.
"$python" -I -c 'import patroni.__main__, patroni.api, patroni.ctl, patroni.dcs.etcd, patroni.ha'
for program in patronictl patroni; do
	sed -i "1c#!$python -I" "$directory/usr/bin/$program"
	ln -s "../usr/bin/$program" "$directory/bin"
done
