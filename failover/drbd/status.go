package drbd

import (
	"fmt"
	"strconv"
	"strings"
)

// Role is what DRBD lets a host do with the device.
type Role string

// The roles, in DRBD's words.
const (
	Primary     Role = "Primary"   // the only one that may open the device
	Secondary   Role = "Secondary" // it gets what the other one writes
	RoleUnknown Role = "Unknown"   // of a host that is not connected
)

// Disk is the state of one host's copy, in DRBD's words. It tells how the copy stood when the hosts last met: one that
// was cut off goes on calling itself UpToDate.
type Disk string

// The states that steps depend on. Attaching, Failed and Negotiating pass by themselves.
const (
	Diskless     Disk = "Diskless"
	Inconsistent Disk = "Inconsistent" // half a copy, while it is being synchronized
	Outdated     Disk = "Outdated"     // whole, and known to lack writes
	DiskUnknown  Disk = "DUnknown"     // of a host that is not connected
	Consistent   Disk = "Consistent"   // whole; nobody was asked yet whether it lacks writes
	UpToDate     Disk = "UpToDate"
)

// Connection is how far a host is connected with the other one.
type Connection string

// The states that steps depend on.
const (
	Connected  Connection = "Connected"
	StandAlone Connection = "StandAlone" // it does not try any more: an order, or two that were primaries
)

// Status is what DRBD says of the resource on this host.
type Status struct {
	Configured bool       `json:"configured"`         // the kernel has the resource
	Resource   string     `json:"resource,omitempty"` // its name
	Role       Role       `json:"role,omitempty"`
	Disk       Disk       `json:"disk,omitempty"`
	Frozen     bool       `json:"frozen,omitempty"`    // DRBD itself holds all writes, and their writers cannot be killed
	Suspended  bool       `json:"suspended,omitempty"` // an operator holds all writes, with `drbdadm suspend-io`
	Connection Connection `json:"connection,omitempty"`
	PeerRole   Role       `json:"peer_role,omitempty"`
	PeerDisk   Disk       `json:"peer_disk,omitempty"`
	Synced     float64    `json:"synced,omitempty"` // per cent, while one copy is made from the other

	minor string // of the device
	isV9  bool   // the kernel runs DRBD 9
}

// parseStatus reads what `drbdsetup status RESOURCE --verbose` prints. Versions 8.4 and 9 use the same words; 8.4 has no JSON. The
// connection stands in front of the peer's role, and what comes before it is of this host.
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
				return Status{}, fmt.Errorf("read status of DRBD: done:%s is no number", value)
			}
			s.Synced = done
		}
	}
	switch {
	case !s.Configured:
		return Status{}, fmt.Errorf("read status of DRBD: no role in %q", text)
	case disks == 0:
		return Status{}, nil // it is being configured
	case disks > 1 || peers > 1:
		return Status{}, fmt.Errorf("read status of DRBD: %d volumes and %d other hosts, want one of each", disks, peers)
	}
	return s, nil
}

// justCreated is the generation of a copy on which nothing was written yet (8.4: UUID_JUST_CREATED).
const justCreated = 4

// parseGenerations reads what `drbdadm get-gi` prints: the newest generation of the data, and those before it. The lowest bit of
// each tells another thing, namely whether the host was primary.
func parseGenerations(text string) (all []uint64) {
	for i, field := range strings.Split(text, ":") {
		n, err := strconv.ParseUint(strings.TrimSpace(field), 16, 64)
		if err != nil || i >= 4 { // flags follow
			break
		}
		if n &^= 1; n != 0 && n != justCreated {
			all = append(all, n)
		}
	}
	return all
}

// parseAhead reads in /proc/drbd of 8.4 how many bytes the other host lacks. Version 9 does not have that there: 0.
func parseAhead(text, minor string) uint64 {
	_, text, _ = strings.Cut("\n"+text, fmt.Sprintf("\n%2s: cs:", minor))
	_, text, _ = strings.Cut(text, " oos:")
	number, _, _ := strings.Cut(text, "\n")
	kib, _ := strconv.ParseUint(strings.TrimSpace(number), 10, 64)
	return kib << 10
}
