package lease

import "time"

// Grant is the lease that the leader sends in response to a member's request. A grant with an empty Primary
// still allows the member to hold virtual IPs.
type Grant struct {
	Term     uint64 `json:"term"`
	Epoch    uint64 `json:"epoch"` // epoch of the cluster state that the grant is based on
	Primary  string `json:"primary,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"` // timeline of Primary
	// Holding identifies the period during which Primary owns the DRBD disk. It is 0 without DRBD.
	Holding uint64        `json:"holding,omitempty"`
	Length  time.Duration `json:"length"` // lease duration, counted from when the member sent its request
}

// Stretched returns d plus one percent, to allow for clock drift. The leader waits that long to be sure that
// d has passed on another member's clock.
func Stretched(d time.Duration) time.Duration { return d + d/100 }

// shrunk returns d minus one percent. A member uses only that much of a lease of length d, to allow for clock
// drift.
func shrunk(d time.Duration) time.Duration { return d - d/100 }
