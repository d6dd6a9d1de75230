package drbd

import (
	"fmt"
	"strconv"
	"strings"
)

// Role is the DRBD role of a host.
type Role string

// These are the roles, as DRBD spells them.
const (
	Primary     Role = "Primary"   // the only role that may open the device
	Secondary   Role = "Secondary" // receives the writes of the primary
	RoleUnknown Role = "Unknown"   // role of a peer that is not connected
)

// Disk is the DRBD state of one host's disk. It reflects the last contact between the hosts, so a disk that
// was cut off from its peer still reports UpToDate.
type Disk string

// These are the disk states that steps depend on. The states Attaching, Failed and Negotiating are transient.
const (
	Diskless     Disk = "Diskless"
	Inconsistent Disk = "Inconsistent" // unusable until a resynchronization completes
	Outdated     Disk = "Outdated"     // consistent, but known to be missing writes
	DiskUnknown  Disk = "DUnknown"     // disk of a peer that is not connected
	Consistent   Disk = "Consistent"   // consistent, but not yet known to be up to date
	UpToDate     Disk = "UpToDate"
)

// Connection is the state of the DRBD connection to the peer.
type Connection string

// These are the connection states that steps depend on.
const (
	Connected  Connection = "Connected"
	StandAlone Connection = "StandAlone" // not trying to connect, after a disconnect command or a split brain
)

// Status is the state that DRBD reports for the resource on this host.
type Status struct {
	Configured bool       `json:"configured"`         // true if the resource exists in the kernel
	Resource   string     `json:"resource,omitempty"` // name of the resource
	Role       Role       `json:"role,omitempty"`
	Disk       Disk       `json:"disk,omitempty"`
	Frozen     bool       `json:"frozen,omitempty"`    // true if DRBD has frozen all writes; blocked writers cannot be killed
	Suspended  bool       `json:"suspended,omitempty"` // true if an operator has run `drbdadm suspend-io`
	Connection Connection `json:"connection,omitempty"`
	PeerRole   Role       `json:"peer_role,omitempty"`
	PeerDisk   Disk       `json:"peer_disk,omitempty"`
	Synced     float64    `json:"synced,omitempty"` // progress of a running resynchronization, in percent

	minor string // minor number of the device
	isV9  bool   // true if the kernel runs DRBD 9
}

// parseStatus parses the output of `drbdsetup status RESOURCE --verbose`. DRBD 8.4 has no JSON output, but
// uses the same keys as DRBD 9. A role before the "connection" key belongs to this host, and a role after it
// belongs to the peer.
func parseStatus(text string) (Status, error) {
	s := Status{Connection: StandAlone, PeerRole: RoleUnknown, PeerDisk: DiskUnknown}
	disks, peers := 0, 0
	for word := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(word, ":")
		if s.Resource == "" {
			s.Resource = key
			continue
		}
		switch key {
		case "minor":
			s.minor = value
		case "node-id":
			s.isV9 = true
		case "connection":
			peers++
			s.Connection = Connection(value)
		case "role":
			if peers == 0 {
				s.Role, s.Configured = Role(value), true
			} else {
				s.PeerRole = Role(value)
			}
		case "suspended":
			for reason := range strings.SplitSeq(value, ",") {
				s.Suspended = s.Suspended || reason == "user"
				s.Frozen = s.Frozen || reason != "user" && reason != "no"
			}
		case "disk":
			disks++
			s.Disk = Disk(value)
		case "peer-disk":
			s.PeerDisk = Disk(value)
		case "done":
			done, err := strconv.ParseFloat(value, 64)
			if err != nil {
				return Status{}, fmt.Errorf("read status of DRBD: the resynchronization progress (done:%s) is not a number", value)
			}
			s.Synced = done
		}
	}
	switch {
	case !s.Configured:
		return Status{}, fmt.Errorf("read status of DRBD: no role in %q", text)
	case disks == 0:
		// The resource is still being configured.
		return Status{}, nil
	case disks > 1 || peers > 1:
		return Status{}, fmt.Errorf("read status of DRBD: %d volumes and %d other hosts, want one of each", disks, peers)
	}
	return s, nil
}

// justCreated is the data generation of a disk that has never been written (UUID_JUST_CREATED in DRBD 8.4).
const justCreated = 4

// parseGenerations parses the output of `drbdadm get-gi` into the data generations, newest first. It clears
// the lowest bit of each identifier, which only records whether the host was the primary.
func parseGenerations(text string) (all []uint64) {
	for i, field := range strings.Split(text, ":") {
		n, err := strconv.ParseUint(strings.TrimSpace(field), 16, 64)
		if err != nil || i >= 4 { // the remaining fields are flags
			break
		}
		if n &^= 1; n != 0 && n != justCreated {
			all = append(all, n)
		}
	}
	return all
}

// parseAhead returns the number of bytes that the peer is missing, from the /proc/drbd text of DRBD 8.4. It
// returns 0 for DRBD 9, which does not list that number there.
func parseAhead(text, minor string) uint64 {
	_, text, _ = strings.Cut("\n"+text, fmt.Sprintf("\n%2s: cs:", minor))
	_, text, _ = strings.Cut(text, " oos:")
	number, _, _ := strings.Cut(text, "\n")
	kib, _ := strconv.ParseUint(strings.TrimSpace(number), 10, 64)
	return kib << 10
}
