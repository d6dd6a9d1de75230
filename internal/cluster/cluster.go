package cluster

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Role is what a PostgreSQL server is in its replication cluster.
type Role uint8

// The roles. The zero value means that nobody has seen the server yet.
const (
	RoleUnknown Role = iota
	RolePrimary
	RoleStandby
)

var roleWords = []string{"unknown", "primary", "standby"}

// String returns the word that operators see.
func (r Role) String() string { return wordOf(roleWords, r) }

// MarshalText writes the word of String.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText reads the word of String.
func (r *Role) UnmarshalText(text []byte) error { return parseWord(r, roleWords, text, "role") }

// Status is what the cluster has agreed about the use of a backend.
type Status uint8

// The statuses, in pgpool's words where it has them.
const (
	StatusUnknown     Status = iota
	StatusUp                 // answers and is used
	StatusWaiting            // known from the file, not seen yet
	StatusDown               // does not answer
	StatusDetached           // taken out by an operator
	StatusQuarantined        // seen in a state that only an operator can judge, or down by a minority
	StatusRecovering         // being rebuilt
)

var statusWords = []string{"unknown", "up", "waiting", "down", "detached", "quarantine", "recovering"}

// String returns the word that operators see.
func (s Status) String() string { return wordOf(statusWords, s) }

// MarshalText writes the word of String.
func (s Status) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads the word of String.
func (s *Status) UnmarshalText(text []byte) error { return parseWord(s, statusWords, text, "status") }

// LSN is a write-ahead log location in bytes (PostgreSQL manual, pg_lsn type).
// LSNs compare only on one timeline.
type LSN uint64

// ParseLSN reads the text form of pg_lsn, "16/B374D848".
func ParseLSN(s string) (LSN, error) {
	hi, lo, ok := strings.Cut(s, "/")
	if !ok {
		return 0, fmt.Errorf("parse LSN %q: no slash", s)
	}
	h, err := strconv.ParseUint(hi, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("parse LSN %q: %w", s, err)
	}
	l, err := strconv.ParseUint(lo, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("parse LSN %q: %w", s, err)
	}
	return LSN(h<<32 | l), nil
}

// String returns the text form of pg_lsn.
func (l LSN) String() string { return fmt.Sprintf("%X/%X", uint32(l>>32), uint32(l)) }

// Observation is what one probe of one backend saw. It is not state: each
// member keeps its own, balances by it, and reports it to the leader.
type Observation struct {
	Backend string    // its name in the configuration
	Address string    // that was asked; an observation of another address says nothing about the backend
	At      time.Time // when the probe ended; carries the monotonic clock

	// Alive: the server answered, be it with an error (57P03 starting up, 53300 too
	// many connections). Ready: it accepted the session and answered the probe.
	Alive, Ready bool
	Err          error // why it is not Ready; nil when it is
	Failures     int   // probes in a row, this one included, that found it not Alive
	Refused      bool  // not Alive: the host answered that nobody listens there

	Role          Role
	SystemID      uint64
	Timeline      uint32
	LSN           LSN       // insert position of a primary, the greater of received and replayed of a standby
	ReplayLSN     LSN       // of a standby; LSN of a primary
	LagBytes      uint64    // of a standby behind the primary's last observation; 0 when their timelines differ (then Incompatible says so)
	LagSeconds    float64   // an upper bound of what a read on this standby misses
	PostmasterAt  time.Time // pg_postmaster_start_time()
	ReplicaState  string    // pg_stat_replication.state, as its primary sees it; "" unknown
	SyncState     string    // pg_stat_replication.sync_state
	SyncNames     string    // of a primary: its synchronous_standby_names
	KeepsLog      []Slot    // the physical replication slots that keep log
	Unslotted     []string  // receivers of its log that are no backend and have no slot, each by name and address
	Sync          SyncView  // of the State's primary
	CommitWaits   bool      // of a primary: a commit has waited for a synchronous standby since the probe before
	Streaming     bool      // of a standby: its walreceiver streams
	ClockOff      bool      // of a standby: its clock is not known to agree with the primary's
	Slots         int       // sessions that it allows to those who are not superusers; 0: not known
	FreeSlots     int       // of these; below 0: superusers have some
	LoginRefused  string    // what it answers to the probes' role, which it does not let in; "" it does. It may be Ready by a session that it let in before
	Incompatible  string    // why its answers could differ from the primary's; "" they do not
	ProbeDuration time.Duration
}

// Slot is a physical replication slot.
type Slot struct {
	Name    string
	Restart LSN  // the oldest log that it keeps
	Active  bool // somebody receives by it
}

// Samples is a set of log positions read on demand for read-your-writes
// (never part of the State). It is immutable.
type Samples struct {
	// Round numbers the samples of the primary: the query of round n was sent after
	// every Mark call that returned less than n.
	Round    uint64
	Primary  string // backend that was asked
	Timeline uint32
	LSN      LSN // pg_current_wal_insert_lsn() of round Round
	Replayed []Replayed
}

// Replayed is how far one standby had replayed when it was last asked.
type Replayed struct {
	Backend  string
	Timeline uint32
	LSN      LSN
	// Round is the newest round whose LSN it has replayed; 0: none is known. What was answered
	// before a Mark is there when Round is greater than that.
	Round uint64
}
