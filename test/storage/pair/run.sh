#!/bin/bash
# Two test machines h1 and h2 with DRBD, and what is around them.
#
#   ./run.sh up               makes the network and both disks (empty) and starts both machines; waits for them
#   ./run.sh h1 'COMMAND'     runs a shell command in a machine; its exit code is this one's (125: no answer)
#   ./run.sh in client CMD    runs a program of this host in the namespace of the witness or the client
#   ./run.sh cut h1           the machine's cable: the switch forwards nothing (control goes on); join h1 ends it
#   ./run.sh carrier h1       pulls the cable instead, so that the machine notices; join h1 ends it
#   ./run.sh disks            cuts only DRBD's link; whole ends it
#   ./run.sh freeze h1        the whole machine stands still; thaw h1 ends it
#   ./run.sh kill h1          power cut; start h1 switches it on again with the same disk
#   ./run.sh down             ends and removes everything
#
# The switch is a bridge in the namespace dk-switch. h1 and h2 are machines behind taps (10.88.0.1 and .2); witness
# and client are ordinary namespaces behind veths (.3 and .4), so programs and tests on them are ordinary processes.
# A second bridge (10.99.0.0/24) only carries the commands to the machines, and is never cut. BUILD is the directory of build.sh.
set -euo pipefail
b=$BUILD
run=$b/run
disk=${DISK:-128M}     # the replicated device
store=${STORE:-/dev/shm} # where both disks lie: in memory an fsync costs nothing
memory=${MEMORY:-384M} # of a machine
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
			# The machine runs as nobody: the card must be his.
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
	local n
	n=$(number "$1")
	mkdir -p "$groups/dk-$1"
	# A group of its own, so that the machine can be frozen and killed as a whole. That matters for User-mode
	# Linux: its processes are traced ones of this host, and run on by themselves when only the kernel is killed.
	# For the same reason it runs as nobody.
	(
		echo $BASHPID >"$groups/dk-$1/cgroup.procs"
		cd "$run"
		export TMPDIR=/dev/shm HOME=$run/$1
		# ip netns exec gives it mounts of its own: there nobody may open /dev/net/tun.
		exec ip netns exec dk-switch sh -c 'mount --bind "$0" /dev/net/tun && exec "$@"' "$run/tun" \
			setpriv --reuid nobody --regid nogroup --clear-groups nice -n 0 \
			"$b/uml/usr/bin/linux.uml" "mem=$memory" "umid=dk-$1" root=/dev/root rootfstype=hostfs \
			"rootflags=$b/root" ro init=/init "ubda=$store/dk-$1.disk" "ubdb=$store/dk-$1.state" \
			"vec0:transport=tap,ifname=$1-cluster,depth=128,gro=1" "vec1:transport=tap,ifname=$1-control,depth=128,gro=1" \
			"host=$1" "number=$n" con=null con0=null,fd:1 ssl=null quiet
	) </dev/null >>"$run/$1.log" 2>&1 &
	disown
}

await() { # MACHINE: until it takes commands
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

kill_machine() { # MACHINE: first all of it stands still, so that nothing of it runs on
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
	mknod -m 666 "$run/tun" c 10 200
	chown -R nobody "$run" "$store"/dk-h[12].{disk,state}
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
	rm -rf "$run" "$store"/dk-h[12].{disk,state}
	;;
*) sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; exit 2 ;;
esac
