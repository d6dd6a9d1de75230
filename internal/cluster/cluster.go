package cluster

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Role is the replication role of a PostgreSQL server.
type Role uint8

// The roles. RoleUnknown means that no role is recorded for the server, for example because it has not been
// probed yet.
const (
	RoleUnknown Role = iota
	RolePrimary
	RoleStandby
)

var roleNames = []string{"unknown", "primary", "standby"}

// String returns the name of the role.
func (r Role) String() string { return enumName(roleNames, r) }

// MarshalText encodes the role as its name.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText decodes the name of a role.
func (r *Role) UnmarshalText(text []byte) error { return parseEnum(r, roleNames, text, "role") }

// Status is the availability of a backend, as recorded in the cluster state.
type Status uint8

// The statuses. They have pgpool-II's names if pgpool-II has an equivalent.
const (
	StatusUnknown Status = iota
	StatusUp             // the server responds and is in use
	// StatusWaiting means that the server has not been seen running since it was configured, attached or
	// rebuilt. A DRBD host that does not own the disk also has this status.
	StatusWaiting
	StatusDown     // the server does not respond
	StatusDetached // an operator has taken the server out of service
	// StatusQuarantined means that the server is not used because of its data or role, for example because it
	// runs as a second primary or needs a rebuild. The status output also shows this status for a server that
	// is up but does not respond to the member that was asked.
	StatusQuarantined
	StatusRecovering // the server is being rebuilt
)

var statusNames = []string{"unknown", "up", "waiting", "down", "detached", "quarantine", "recovering"}

// String returns the name of the status.
func (s Status) String() string { return enumName(statusNames, s) }

// MarshalText encodes the status as its name.
func (s Status) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText decodes the name of a status.
func (s *Status) UnmarshalText(text []byte) error { return parseEnum(s, statusNames, text, "status") }

// LSN is a WAL position in bytes, like PostgreSQL's pg_lsn. LSNs are comparable only within one timeline
// history.
type LSN uint64

// ParseLSN parses the text form of pg_lsn, such as "16/B374D848".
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

// Observation is the result of one probe of one backend. It is not replicated. Each member keeps its own
// observations, uses them for load balancing, and reports them to the leader.
type Observation struct {
	Backend string    // name of the backend in the configuration
	Address string    // address that was probed; the observation is invalid if the backend has another address
	At      time.Time // time at which the probe ended, with a monotonic clock reading

	// Alive is true if the server responded, even with an error such as 57P03 (starting up) or 53300 (too
	// many connections). Ready is true if it accepted the session and ran the probe's query.
	Alive, Ready bool
	Err          error // reason why the server is not Ready, or nil
	Failures     int   // number of consecutive probes, including this one, in which the server was not Alive
	Refused      bool  // the host refused the connection, so the server is not Alive
	// FailingSince is the start of the first of those failed probes. Only the probing member knows it.
	FailingSince time.Time
	// Reconnected is when a new connection last worked while the probes' old one got no TCP acknowledgments, and Peer is the
	// server's end of it. A firewall may have forgotten the open connections. Only the probing member knows them.
	Reconnected time.Time
	Peer        netip.AddrPort
	// StartsOrStops is true if the server refuses all new sessions with SQLSTATE 57P03.
	StartsOrStops bool
	// NoPositions is the error of a Ready server that refuses the WAL functions. Its timeline, WAL positions and
	// replication state are then unknown, and their fields are zero.
	NoPositions string

	Role      Role
	SystemID  uint64
	Timeline  uint32
	LSN       LSN // insert position of a primary; for a standby, the greater of the received and replayed positions
	ReplayLSN LSN // replay position of a standby; equal to LSN for a primary
	Run       Run // set only for a primary
	// EndUnknown is true if this standby has not asked a primary for WAL since its start. It may then have WAL beyond LSN
	// that it has yet to replay.
	EndUnknown bool
	// LagBytes is how far a standby is behind the last observation of the primary. It is 0 if their timelines
	// differ. In that case the field Incompatible says so.
	LagBytes uint64
	// LagSeconds is an upper bound on how far, in seconds, the data that a query sees on this standby is
	// behind the primary.
	LagSeconds   float64
	PostmasterAt time.Time // pg_postmaster_start_time()
	ReplicaState string    // pg_stat_replication.state on the primary; empty if unknown
	SyncState    string    // pg_stat_replication.sync_state
	SyncNames    string    // synchronous_standby_names, if the server is a primary
	KeepsLog     []Slot    // physical replication slots that retain WAL
	// Unslotted has the name and address of each client that streams WAL from this server without a
	// replication slot and is not one of the cluster's backends. It omits base backups and clients without an
	// IP address.
	Unslotted   []string
	Sync        SyncView // synchronous standbys, if the server is the recorded primary
	CommitWaits bool     // a commit on this primary has waited for a synchronous standby since the previous probe
	Streaming   bool     // the WAL receiver of this standby is streaming
	// LockWaiters lists the processes of this standby that wait for a lock, if WAL replay is one of them.
	LockWaiters []uint32
	// ClockOff is true if this standby's clock is not known to agree with the primary's clock.
	ClockOff  bool
	Isolation string // the server's default_transaction_isolation; "" if unknown
	Slots     int    // number of connections that the server allows to non-superusers; 0 if unknown
	FreeSlots int    // unused part of Slots; negative if superusers use reserved connections
	// HidesWarnings is true if the server's client_min_messages is error.
	HidesWarnings bool
	// ConfigVersion changes when the server reloads its configuration, and DefaultsToReadOnly is its
	// default_transaction_read_only. Only the probing member knows them.
	ConfigVersion      string
	DefaultsToReadOnly bool
	// EmptySettings lists those of the watched custom settings for which the server has no default.
	EmptySettings []string
	// LoginRefused is the server's error message if it rejects logins of the monitor role. The server can
	// still be Ready through a session that it accepted earlier.
	LoginRefused string
	// Incompatible is the reason why a query could return a different result on this server than on the
	// primary. It is empty if there is none.
	Incompatible string
	// Host is set for a standby whose host has other time zones or text search files than the primary's.
	Host *HostDifference
	// DiffersSince is when this member found Host, or another major version, settings or collations than on the primary.
	// It is zero if there is no such difference.
	DiffersSince  time.Time
	ProbeDuration time.Duration
}

// Failure returns the error of the probe or the server's reason for refusing the monitor role, or "".
func (o *Observation) Failure() string {
	switch {
	case o.Err != nil:
		return o.Err.Error()
	case o.LoginRefused != "":
		return "the server refuses the monitor role: " + o.LoginRefused
	}
	return ""
}

// Supersedes reports whether o is a primary of the same cluster as other, but on a newer timeline.
func (o *Observation) Supersedes(other Observation) bool {
	return o.Role == RolePrimary && o.SystemID == other.SystemID && o.Timeline > other.Timeline
}

// TimelineFor returns the timeline to record if the observed server is adopted as the primary. A primary must
// have one in the State, so a server without WAL positions keeps the recorded number, or gets 1.
func (s *State) TimelineFor(o Observation) uint32 {
	if o.NoPositions != "" {
		return max(s.Timeline, 1)
	}
	return o.Timeline
}

// Slot is a physical replication slot.
type Slot struct {
	Name    string
	Restart LSN  // oldest WAL position that the slot retains
	Active  bool // a receiver is connected to the slot
}

// Samples is a set of WAL positions that are queried on demand for read-your-writes consistency. It is
// immutable and is not part of the State.
type Samples struct {
	// Round is the sequence number of this sample of the primary's WAL position. To place a write relative to
	// the samples, a caller gets the current round number from health.Sampler.Mark. Every round with a higher
	// number queried the primary after that call.
	Round    uint64
	Primary  string // name of the primary whose WAL position was sampled
	Timeline uint32
	LSN      LSN           // result of pg_current_wal_insert_lsn() in this round
	Delay    time.Duration // how much longer this round took than the fastest one on its connection
	Replayed []Replayed
}

// HasCommits reports whether the standby is known to have every commit that was visible on the primary in the given round.
// s may be nil.
func (s *Samples) HasCommits(standby string, round uint64) bool {
	return s != nil && slices.ContainsFunc(s.Replayed, func(r Replayed) bool { return r.Backend == standby && r.CommitRound >= round })
}

// Replayed is the replay position of one standby when it was last queried.
type Replayed struct {
	Backend string
	// Server is the start time of the standby in microseconds since 1970, or 0 if unknown. The position says
	// nothing about a connection to the same address that leads to another server.
	Server   uint64
	Timeline uint32
	LSN      LSN
	Xmin     uint64 // every transaction with a lower ID has ended on the standby; 0 if unknown
	// Round is the newest sampling round (see Samples) whose primary WAL position the standby has replayed,
	// or 0 if none is known. If Round is greater than the result of a health.Sampler.Mark call, the standby
	// has every write that completed before that call.
	Round uint64
	// CommitRound is the newest round in which every commit that was visible on the primary is one that the standby has.
	// Unlike Round, it does not cover a commit that only another standby shows yet.
	CommitRound uint64
}
