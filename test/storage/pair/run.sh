#!/bin/bash
# Controls two virtual test machines with DRBD, h1 and h2, and their network.
#
#   ./run.sh up               creates the network and two empty disks, starts both machines and waits for them
#   ./run.sh h1 'COMMAND'     runs a shell command in a machine; returns its exit code (125 if there is no response)
#   ./run.sh in client CMD    runs a program of this host in the namespace of the witness or the client
#   ./run.sh cut h1           drops the machine's packets at the switch, except for commands; join h1 undoes it
#   ./run.sh carrier h1       takes the machine's link down, so that the machine notices; join h1 undoes it
#   ./run.sh disks            cuts only DRBD's link; whole undoes it
#   ./run.sh freeze h1        suspends the whole machine; thaw h1 undoes it
#   ./run.sh kill h1          cuts the machine's power; start h1 boots it again with the same disk
#   ./run.sh down             stops and removes everything
#
# The switch is a bridge in the namespace dk-switch. h1 and h2 are attached through tap devices (10.88.0.1 and .2); witness
# and client are network namespaces attached through veth devices (.3 and .4), so their programs are ordinary processes.
# A second bridge (10.99.0.0/24) only carries the commands to the machines, and is never cut. BUILD is the directory of build.sh.
# If IMAGE names the file of debian.sh, the machines boot copies of it with systemd.
set -euo pipefail
b=$BUILD
run=$b/run
disk=${DISK:-128M}     # size of the replicated device
store=${STORE:-/dev/shm} # directory of both disks; in memory, fsync is free
memory=${MEMORY:-384M} # memory of each machine
groups=/sys/fs/cgroup/unified
[ -e $groups/cgroup.procs ] || groups=/sys/fs/cgroup

number() { case $1 in h1) echo 1 ;; h2) echo 2 ;; *) echo "no machine $1" >&2; exit 2 ;; esac; }
sw() { ip netns exec dk-switch "$@"; }

network() {
	ip netns add dk-switch
	sw ip link add cluster type bridge
	sw ip link add control type bridge
	sw ip link set lo up
	sw ip link set cluster up
	sw ip link set control up
	sw ip addr add 10.99.0.254/24 dev control
	for h in h1 h2; do
		for n in cluster control; do
			# The machine runs as the user nobody, who must own the tap device.
			sw ip tuntap add dev $h-$n mode tap user nobody
			sw ip link set $h-$n master $n up
		done
	done
	local i=3
	for h in witness client; do
		ip netns add dk-$h
		ip link add $h-cluster netns dk-switch type veth peer name eth0 netns dk-$h
		sw ip link set $h-cluster master cluster up
		ip netns exec dk-$h ip link set lo up
		ip netns exec dk-$h ip addr add 10.88.0.$i/24 dev eth0
		ip netns exec dk-$h ip link set eth0 up
		i=$((i + 1))
	done
}

start() { # MACHINE
	local n cpus cpu
	n=$(number "$1")
	# Each system call in a machine switches between two processes of this host. That is several times faster if both
	# are on one CPU, so h1 gets the first allowed CPU and h2 the last.
	cpus=$(awk '$1 == "Cpus_allowed_list:" { print $2 }' /proc/self/status)
	if [ "$n" = 1 ]; then cpu=${cpus%%[,-]*}; else cpu=${cpus##*[,-]}; fi
	local root=(root=/dev/root rootfstype=hostfs "rootflags=$b/root" ro init=/init)
	[ -z "${IMAGE:-}" ] || root=("ubdc=$store/dk-$1.root" root=/dev/ubdc rw init=/lib/systemd/systemd "systemd.hostname=$1")
	mkdir -p "$groups/dk-$1"
	# Each machine has its own cgroup, so that it can be frozen and killed as a whole. The processes of a User-mode
	# Linux machine are traced processes of this host, and they keep running if only its kernel is killed.
	# For the same reason, the machine runs as the user nobody.
	(
		echo $BASHPID >"$groups/dk-$1/cgroup.procs"
		cd "$run"
		export TMPDIR=/dev/shm HOME=$run/$1
		# ip netns exec creates a private mount namespace, in which the user nobody is given access to /dev/net/tun.
		exec ip netns exec dk-switch sh -c 'mount --bind "$0" /dev/net/tun && exec "$@"' "$run/tun" \
			taskset -c "$cpu" setpriv --reuid nobody --regid nogroup --clear-groups env "LD_PRELOAD=$b/xstate.so" \
			"$b/uml/usr/bin/linux.uml" "mem=$memory" "umid=dk-$1" "${root[@]}" \
			"ubda=$store/dk-$1.disk" "ubdb=$store/dk-$1.state" \
			"vec0:transport=tap,ifname=$1-cluster,depth=128,gro=1" "vec1:transport=tap,ifname=$1-control,depth=128,gro=1" \
			"host=$1" "number=$n" con=null con0=null,fd:1 ssl=null quiet
	) </dev/null >>"$run/$1.log" 2>&1 &
	disown
}

await() { # MACHINE: waits until the machine accepts commands
	local i
	for i in $(seq 300); do
		sw timeout 3 "$b/vmexec" "10.99.0.$(number "$1"):2000" true 2>/dev/null && return
		sleep 0.2
		((SECONDS < 120)) || break
	done
	echo "$1 did not start:" >&2
	tail -20 "$run/$1.log" >&2
	exit 1
}

kill_machine() { # MACHINE: freezes all its processes first, so that none outlives the others
	local g=$groups/dk-$1 i
	[ -d "$g" ] || return 0
	echo 1 >"$g/cgroup.freeze"
	echo 1 >"$g/cgroup.kill"
	echo 0 >"$g/cgroup.freeze"
	for i in $(seq 100); do rmdir "$g" 2>/dev/null && return; sleep 0.05; done
	echo "$g: still has processes: $(tr '\n' ' ' <"$g/cgroup.procs")" >&2
	return 1
}

case ${1:-} in
up)
	[ ! -e "$run" ] || { echo "it runs already; ./run.sh down ends it" >&2; exit 1; }
	mkdir -p "$run"/{h1,h2}
	for h in h1 h2; do truncate -s "$disk" "$store/dk-$h.disk"; truncate -s 32M "$store/dk-$h.state"; done
	[ -z "${IMAGE:-}" ] || for h in h1 h2; do cp --sparse=always "$IMAGE" "$store/dk-$h.root"; done
	mknod -m 666 "$run/tun" c 10 200
	chown -R nobody "$run" "$store"/dk-h[12].*
	network
	start h1
	start h2
	await h1
	await h2
	;;
h1 | h2) sw "$b/vmexec" "10.99.0.$(number "$1"):2000" "$2" ;;
in) host=$2; shift 2; ip netns exec "dk-$host" "$@" ;;
cut) sw bridge link set dev "$2-cluster" state 0 ;;
carrier) sw ip link set "$2-cluster" down ;;
join) sw ip link set "$2-cluster" up; sw bridge link set dev "$2-cluster" state 3 ;;
disks) sw nft "add table bridge dk; add chain bridge dk f { type filter hook forward priority 0; }; \
	add rule bridge dk f tcp dport 7789 drop; add rule bridge dk f tcp sport 7789 drop" ;;
whole) sw nft delete table bridge dk ;;
freeze) touch "$run/$2.frozen"; echo 1 >"$groups/dk-$2/cgroup.freeze" ;;
thaw) rm -f "$run/$2.frozen"; echo 0 >"$groups/dk-$2/cgroup.freeze" ;;
kill) kill_machine "$2" ;;
start) start "$2"; await "$2" ;;
down)
	for h in h1 h2; do kill_machine $h || :; done
	for n in switch witness client; do ip netns del dk-$n 2>/dev/null || :; done
	rm -rf "$run" "$store"/dk-h[12].{disk,state,root}
	;;
*) sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; exit 2 ;;
esac
