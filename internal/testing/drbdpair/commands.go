package drbdpair

import (
	"fmt"
	"slices"
	"strings"
)

// Exit codes of drbdadm and mount.
const (
	done     = 0
	failed   = 10
	refused  = 11 // the current DRBD state does not allow the change
	noData   = 17 // no access to UpToDate data
	mountErr = 32
)

// Run simulates a command on the host and returns its output and exit code.
func (h *Host) Run(program string, args ...string) (output string, code int) {
	command := strings.Join(append([]string{program}, args...), " ")
	switch command {
	case "drbdsetup status " + Resource + " --verbose":
		if !h.configured {
			return Resource + ": No such resource\n", failed
		}
		return h.status(), done
	case "drbdsetup show " + Resource + " --show-defaults":
		return h.show(), done
	case "drbdadm dump-xml all":
		return h.dumpXML(), done
	case "systemctl is-system-running":
		if h.ShuttingDown {
			return "stopping\n", 1
		}
		return "running\n", done
	case "drbdadm sh-dev " + Resource:
		return "/dev/drbd0\n", done
	case "drbdadm adjust " + Resource:
		h.adjust()
		return "", done
	case "drbdadm down " + Resource:
		return h.down()
	case "drbdadm primary " + Resource:
		return h.promote()
	case "drbdadm primary --force " + Resource:
		if h.connected && h.pair.cut {
			h.pair.Notice() // DRBD pings the peer immediately and notices the cut
		}
		if h.connected {
			return h.promote()
		}
		if !h.primary { // --force ignores missing writes and skips the fence-peer handler
			if h.disk == "Inconsistent" {
				clear(h.writes) // a partly synchronized disk has no usable file system
			}
			h.primary, h.disk, h.meta, h.peerDisk = true, "UpToDate", "UpToDate", "Outdated"
			h.newGeneration()
		}
		return "", done
	case "drbdadm connect --discard-my-data " + Resource:
		if h.connected || h.connecting {
			return "Connection already exists\n", failed
		}
		h.connecting, h.discards = true, true
		h.pair.connect()
		h.discards = h.connecting // stays set until the peer connects
		return "", done
	case "drbdadm get-gi " + Resource:
		return h.generations(), done
	case "cat /proc/drbd":
		if h.pair.Nine {
			return "version: 9.2.8 (api:2/proto:86-122)\n", done
		}
		return fmt.Sprintf(" 0: cs:StandAlone\n    ns:0 oos:%d\n", 4*len(h.writesMissingOnPeer())), done
	case "drbdadm secondary " + Resource:
		if h.mounted {
			return "0: State change failed: (-12) Device is held open by someone\n", refused
		}
		h.primary = false
		return "", done
	case "drbdadm disconnect " + Resource:
		return h.disconnect(false)
	case "drbdadm disconnect --force " + Resource:
		return h.disconnect(true)
	case "drbdadm detach --force " + Resource:
		h.FailDisk()
		return "", done
	case "drbdadm resume-io " + Resource:
		held := h.suspended && !h.frozen
		h.suspended = false
		if h.resume(); held && h.Writes() {
			h.complete()
		}
		return "", done
	case "drbdadm suspend-io " + Resource:
		h.suspended = true
		return "", done
	}
	switch program {
	case "cat": // reads /proc/self/mounts
		if h.mounted {
			return "/dev/drbd0 " + h.MountedAt + " ext4 rw 0 0\n", done
		}
		return "", done
	case "mount":
		h.MountedAt = args[len(args)-1]
		return h.mount()
	case "umount":
		return h.unmount()
	}
	return "unknown command " + command + "\n", 20
}

func (h *Host) status() string {
	if !h.configured {
		return Resource + " is not configured"
	}
	role := map[bool]string{false: "Secondary", true: "Primary"}
	var b strings.Builder
	fmt.Fprintf(&b, "%s role:%s suspended:%s\n  volume:0 minor:0 disk:%s blocked:no\n", Resource, role[h.primary], h.suspension(), h.disk)
	switch {
	case h.connected:
		peerRole := role[h.peer().primary]
		fmt.Fprintf(&b, "  peer connection:Connected role:%s congested:no\n    volume:0 replication:Established peer-disk:%s resync-suspended:no\n", peerRole, h.peerDisk)
	case h.connecting:
		fmt.Fprintf(&b, "  peer connection:Connecting role:Unknown congested:no\n    volume:0 replication:Off peer-disk:%s resync-suspended:no\n", h.peerDisk)
	}
	if h.pair.Nine {
		return h.statusOfNine(b.String())
	}
	return b.String() + "\n"
}

// suspension returns the "suspended" field of the status, which lists why I/O is suspended.
func (h *Host) suspension() string {
	switch {
	case h.suspended && h.frozen:
		return "user,fencing"
	case h.suspended:
		return "user"
	case h.frozen:
		return "fencing"
	}
	return "no"
}

// statusOfNine converts status output from the format of DRBD 8.4 to that of DRBD 9, which has more fields
// and also lists a StandAlone connection.
func (h *Host) statusOfNine(status string) string {
	if !h.connected && !h.connecting {
		status += "  peer connection:StandAlone role:Unknown congested:no\n    volume:0 replication:Off peer-disk:" + h.peerDisk + " resync-suspended:no\n"
	}
	return strings.NewReplacer(
		Resource+" ", fmt.Sprintf("%s node-id:%d ", Resource, h.n),
		"\n  volume:", " force-io-failures:no\n  volume:",
		" blocked:", " backing_dev:/dev/vg/r0 quorum:yes\n      blocked:",
		"  peer ", fmt.Sprintf("  h%d node-id:%d ", 2-h.n, 1-h.n),
		" congested:no", " tls:no\n      congested:no ap-in-flight:0 rs-in-flight:0",
	).Replace(status) + "\n"
}

// generations returns the output of get-gi: the current data generation and the three before it. The values
// are shifted because DRBD uses the lowest bits for other purposes.
func (h *Host) generations() string {
	all := [4]int{h.uuid << 8}
	for i, g := range slices.Backward(h.oldGenerations) {
		if n := len(h.oldGenerations) - i; n < len(all) {
			all[n] = g << 8
		}
	}
	return fmt.Sprintf("%016X:%016X:%016X:%016X:1:1:0:0:0:0:0\n", all[0], all[1], all[2], all[3])
}

func (h *Host) adjust() {
	h.Options = nil
	if !h.configured {
		h.configured, h.peerDisk, h.disk = true, "DUnknown", "Diskless"
		if h.peerWasOutdated {
			h.peerDisk = "Outdated"
		}
	}
	if !h.attached && h.disk == "Diskless" {
		h.attached, h.disk = true, h.meta
		if h.meta == "UpToDate" && h.peerDisk != "Outdated" {
			h.disk = "Consistent" // only the peer or the fence-peer handler can confirm UpToDate
		}
		if h.connected && !h.pair.cut { // reconnect, to resynchronize the writes that this disk missed
			h.connected, h.peer().connected = false, false
			h.peer().connecting = true
		}
	}
	if !h.connected {
		h.connecting = true
	}
	h.pair.connect()
}

func (h *Host) down() (string, int) {
	if h.mounted {
		return Resource + ": State change failed: (-12) Device is held open by someone\n", refused
	}
	if h.connected {
		if output, code := h.disconnect(false); code != done {
			return output, code
		}
	}
	h.peerWasOutdated, h.suspended = h.knowsPeerOutdated(), false
	h.configured, h.attached, h.primary, h.frozen, h.connecting, h.disk = false, false, false, false, false, ""
	return "", done
}

func (h *Host) promote() (string, int) {
	switch {
	case h.primary:
		return "", done
	case !h.configured:
		return "no such resource\n", failed
	case h.connected && !h.pair.cut && h.peer().primary:
		return "0: State change failed: (-1) Multiple primaries not allowed by config\n", refused
	case h.connected && h.pair.cut:
		h.pair.Notice() // DRBD pings the peer immediately and notices the cut
		return h.promote()
	case h.connected && (h.disk == "UpToDate" || h.peerDisk == "UpToDate"):
		h.primary = true
		return "", done
	case h.disk != "UpToDate" && h.disk != "Consistent":
		return "0: State change failed: (-2) Need access to UpToDate data\n", noData
	}
	for range 4 {
		if h.peerDisk == "Outdated" || h.fence() {
			h.primary, h.disk = true, "UpToDate"
			h.newGeneration()
			return "", done
		}
	}
	if h.disk == "UpToDate" {
		return "0: State change failed: (-7) Refusing to be Primary while peer is not outdated\n", refused
	}
	return "0: State change failed: (-2) Need access to UpToDate data\n", noData
}

// disconnect ends the connection to the peer. If the disconnect is graceful and one host is primary, the
// other host's disk becomes Outdated.
func (h *Host) disconnect(force bool) (string, int) {
	if !h.connected && !h.connecting {
		return "unknown connection\n", failed
	}
	if h.pair.Nine && !force && h.connected && !h.pair.cut &&
		(h.disk == "Diskless" && h.peer().primary || h.primary && h.peer().disk == "Diskless") {
		return Resource + ": State change failed: (-10) State change was refused by peer node\n", refused
	}
	was := h.connected
	h.connected, h.connecting = false, false
	if !was {
		return "", done
	}
	peer := h.peer()
	h.peerDisk = "DUnknown"
	if h.pair.cut || force {
		if !h.pair.cut && peer.connected {
			peer.losePeer()
		}
		h.frozen = h.frozen || force && h.primary && h.disk != "Diskless"
		return "", done
	}
	peer.connected, peer.connecting = false, true
	if peer.primary {
		h.disk, h.meta, peer.peerDisk = "Outdated", "Outdated", "Outdated"
		peer.newGeneration()
	} else if h.primary {
		peer.disk, peer.meta, h.peerDisk = "Outdated", "Outdated", "Outdated"
		h.newGeneration()
	}
	return "", done
}

func (h *Host) mount() (string, int) {
	switch {
	case h.mounted:
		return "mount: /dev/drbd0 already mounted or mount point busy.\n", mountErr
	case !h.primary:
		return "mount: /dev/drbd0: Wrong medium type.\n", mountErr
	}
	h.mounted = true
	return "", done
}

func (h *Host) unmount() (string, int) {
	if !h.mounted {
		return "umount: not mounted.\n", mountErr
	}
	if h.frozen || h.suspended {
		return "", -1 // the real umount would hang
	}
	h.mounted = false
	return "", done
}
