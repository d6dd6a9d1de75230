package cluster

import "time"

// Report is what one member tells the leader, with each request for a lease and
// at once when something changed. It is not state. Ages, not times, cross the
// network: the clocks of two hosts have nothing to do with each other.
type Report struct {
	Member  string        `json:"member"`
	Witness bool          `json:"witness,omitempty"`
	Leaving bool          `json:"leaving,omitempty"` // it is about to stop; addresses go elsewhere
	Format  int           `json:"format"`            // highest level that the member's program reads
	Up      time.Duration `json:"up"`                // since the member's process started
	Epoch   uint64        `json:"epoch"`             // that the member has applied
	Differs string        `json:"differs,omitempty"` // how its configuration file differs from the State; "" it does not
	Config  string        `json:"config,omitempty"`  // stands for the backends that its configuration file names
	Version string        `json:"version,omitempty"` // of the member's program, for operators

	Probes []ProbeResult `json:"sights,omitempty"` // of the backends that it has probed
	Local  *Local        `json:"local,omitempty"`  // nil: no agent

	// Drained and BarrierAcknowledged are the IDs of the operations for which no statement runs
	// on the old primary any more, and for which the connections to it are closed.
	Drained             uint64 `json:"drained,omitempty"`
	BarrierAcknowledged uint64 `json:"barred,omitempty"`

	Links []Link `json:"links,omitempty"` // one for each virtual address that its file names

	// NoReaders is why all reads through the member have gone to the primary for some time; "" they do not, or are to.
	NoReaders string `json:"no_readers,omitempty"`

	// Outcome is nil for a witness and for a member of an earlier release.
	Outcome *Outcome `json:"outcome,omitempty"`
	// Fault says what keeps the member itself from working, such as a data_dir that takes no writes.
	Fault string `json:"fault,omitempty"`
	// LoopStall is the age of the last moment at which an event loop was stalled, or 0 if none has been.
	LoopStall time.Duration `json:"loop_stall,omitempty"`
	// Unreached lists the virtual IPs of other members that this member cannot connect to.
	Unreached []Unreached `json:"unreached,omitempty"`

	// Pause is there while one is in force on the member: nothing begins on the primary through it.
	// A member of the first release never says so.
	Pause *PauseReport `json:"pause,omitempty"`
}

// DiffersByFault begins Report.Differs if the member's file has a fault. The fault follows it.
const DiffersByFault = "the file has a fault, the old configuration is in force: "

// PauseReport tells how far a pause is on one member.
type PauseReport struct {
	Running int `json:"running"` // sessions of which something still runs on the primary
}

// ProbeResult is an Observation in a Report.
type ProbeResult struct {
	Backend      string        `json:"backend"`
	Address      string        `json:"address"`
	Age          time.Duration `json:"age"`            // since the probe ended, when the report was made
	Took         time.Duration `json:"took"`           // the probe
	Seen         bool          `json:"seen,omitempty"` // Alive at some time since the member's process started
	Alive        bool          `json:"alive,omitempty"`
	Ready        bool          `json:"ready,omitempty"`
	Refused      bool          `json:"refused,omitempty"` // the host answered that nobody listens
	Error        string        `json:"error,omitempty"`
	Failures     int           `json:"failures,omitempty"`
	Role         Role          `json:"role,omitempty"`
	SystemID     uint64        `json:"system_id,omitempty"`
	Timeline     uint32        `json:"timeline,omitempty"`
	LSN          LSN           `json:"lsn,omitempty"` // of a primary that is not Ready: where its log ended three seconds before it was last seen
	LagBytes     uint64        `json:"lag_bytes,omitempty"`
	PostmasterAt time.Time     `json:"postmaster_at,omitzero"`
	Streaming    bool          `json:"streaming,omitempty"`     // a standby whose walreceiver streams, as it or its primary says
	SyncState    string        `json:"sync_state,omitempty"`    // this and SyncNames are for leaders of the first release, which have no Sync
	SyncNames    string        `json:"sync_names,omitempty"`    // of a primary: synchronous_standby_names
	Sync         *SyncView     `json:"sync,omitempty"`          // of the State's primary; nil: not known, or the member's program is older
	LoginRefused string        `json:"login_refused,omitempty"` // as in an Observation
	CommitWaits  bool          `json:"commit_waits,omitempty"`  // as in an Observation
	Evidence     *Evidence     `json:"evidence,omitempty"`      // nil: the member's program is older, and knows nothing more
}

// Evidence is what tells a backend that is dead from one that is slow. Its times are those that
// had passed when the report was made.
type Evidence struct {
	Answered       time.Duration `json:"answered,omitempty"`       // since the backend last answered this member; 0: it never has
	Unanswered     time.Duration `json:"unanswered,omitempty"`     // since the question, or the attempt to connect, that waits for an answer; 0: none does
	Unacknowledged time.Duration `json:"unacknowledged,omitempty"` // since bytes were sent that its host's kernel has not acknowledged; 0: it has
	NoLogin        time.Duration `json:"no_login,omitempty"`       // since the login that no new server process has answered; 0: one has
	Heard          time.Duration `json:"heard,omitempty"`          // of a standby: since its primary last sent it something; 0: not known
}

// Link is a member's fitness to hold one virtual address.
type Link struct {
	Address  string `json:"address"`
	Carrier  bool   `json:"carrier"`            // its interface is there, up and has a carrier
	Gateway  bool   `json:"gateway"`            // one of vip.check answers, or there is none to ask
	Held     bool   `json:"held,omitempty"`     // the address is on the interface now
	Hardware string `json:"hardware,omitempty"` // address of the interface
	Foreign  string `json:"foreign,omitempty"`  // hardware address, not a member's, that answers for it
	Reads    *Reads `json:"reads,omitempty"`    // of an address for read-only sessions

	Replication bool `json:"replication,omitempty"` // it is an address for replication

	// Missing is how long the State has given the address to this member without it being on the interface.
	Missing time.Duration `json:"missing,omitempty"`
	// Failed is set for a while after the address was missing for OutageAfter, so that the member does not get it back at once.
	Failed bool `json:"failed,omitempty"`
}

// Reads tells how well the standby on a member's host can serve read-only sessions.
type Reads struct {
	StandbysOnly bool          `json:"standbys_only,omitempty"` // nobody holds the address while there is no standby
	Late         time.Duration `json:"late,omitempty"`          // for how long it has been more than balance.max_lag behind; 0: it is not
	Near         bool          `json:"near,omitempty"`          // it is less than half of that behind
	// Promoted is set while sessions remain on the address that began before the standby was promoted.
	Promoted bool `json:"promoted,omitempty"`
}

// ServerState is what an agent sees of its server's processes and files.
type ServerState uint8

// The states of a local server.
const (
	ServerUnknown  ServerState = iota
	ServerMissing              // no data directory, or an empty one
	ServerStopped              // not running; Control tells how it ended
	ServerStarting             // running, does not accept connections yet
	ServerPrimary              // running and writable
	ServerStandby              // running in recovery
	ServerHung                 // running and does not answer
	ServerBusy                 // the agent works on it: see Task
)

var serverStateWords = []string{"unknown", "missing", "stopped", "starting", "primary", "standby", "hung", "busy"}

// String returns the word that operators see.
func (s ServerState) String() string { return wordOf(serverStateWords, s) }

// MarshalText writes the word of String.
func (s ServerState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads the word of String; one of a newer program is ServerUnknown.
func (s *ServerState) UnmarshalText(text []byte) error {
	*s = ServerUnknown
	_ = parseWord(s, serverStateWords, text, "")
	return nil
}

// Postmaster is what an agent sees of the first process of its server.
type Postmaster uint8

// The states of a postmaster.
const (
	PostmasterUnknown  Postmaster = iota // the agent's program is older, or it could not look
	PostmasterGone                       // there is none; others of its processes may be there
	PostmasterRunning                    // it runs
	PostmasterStopping                   // it has been told to shut down
	PostmasterKilled                     // it has ended without having shut down; others of its processes may be there
)

var postmasterWords = []string{"unknown", "gone", "running", "stopping", "killed"}

// String returns the word of reports.
func (s Postmaster) String() string { return wordOf(postmasterWords, s) }

// MarshalText writes the word of String.
func (s Postmaster) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads the word of String; one of a newer program is PostmasterUnknown.
func (s *Postmaster) UnmarshalText(text []byte) error {
	*s = PostmasterUnknown
	_ = parseWord(s, postmasterWords, text, "")
	return nil
}

// Local is what an agent knows about the server of its host.
type Local struct {
	Backend string        `json:"backend"`
	Age     time.Duration `json:"age"` // since it was looked at, when the report was made
	Server  ServerState   `json:"server"`

	Postmaster Postmaster       `json:"postmaster,omitzero"`
	Processes  *ProcessEvidence `json:"processes,omitempty"` // nil: the agent's program is older, or none of them was asked
	// Clean: the control file says that the server was shut down, not killed
	// (pg_control: "shut down" or "shut down in recovery").
	Clean bool `json:"clean,omitempty"`
	// WasPrimary: a server that does not run was a primary when it ended. An older program does not say so.
	WasPrimary bool   `json:"was_primary,omitempty"`
	SystemID   uint64 `json:"system_id,omitempty"`
	Timeline   uint32 `json:"timeline,omitempty"`
	// End is where its log ends: the greater of received and replayed of a standby,
	// behind the checkpoint of a server that was shut down.
	End       LSN           `json:"end,omitempty"`
	History   []Fork        `json:"history,omitempty"`    // of Timeline, oldest first
	Marker    bool          `json:"marker,omitempty"`     // a rewind was begun and not finished (S9)
	DiskSlow  bool          `json:"disk_slow,omitempty"`  // a small write with fsync has not ended within the probe's timeout
	DiskHangs time.Duration `json:"disk_hangs,omitempty"` // for how long such a write has been under way, when the report was made
	// Storage says why the agent expects the server's writes to fail: a disk that is full or read-only, or its own failed write.
	Storage string `json:"storage,omitempty"`
	// WriteHangs is DiskHangs without regard to the WAL, which may be on another disk or have nothing to flush.
	WriteHangs time.Duration `json:"write_hangs,omitempty"`
	// WALStalled is how long a primary has had WAL to flush without flushing any.
	WALStalled time.Duration `json:"wal_stalled,omitempty"`
	ReadOnly   bool          `json:"read_only,omitempty"` // a primary's files set default_transaction_read_only
	Delayed    bool          `json:"delayed,omitempty"`   // recovery_min_apply_delay is set
	// Fenced is set from a fence (S7) until the server is the primary again, or streams from another one.
	Fenced bool `json:"fenced,omitempty"`

	// Of the operation with that ID: the walreceiver is seen gone, so that End does
	// not grow any more; the promotion has succeeded; the server was stopped cleanly,
	// or started again.
	Operation uint64 `json:"operation,omitempty"`
	Detached  bool   `json:"detached,omitempty"`
	Promoted  bool   `json:"promoted,omitempty"`
	Stopped   bool   `json:"stopped,omitempty"`
	Restarted bool   `json:"restarted,omitempty"`
	Flushed   bool   `json:"flushed,omitempty"` // a checkpoint was written since the operation began
	Failed    string `json:"failed,omitempty"`  // why the agent's part of the operation cannot be done

	// Of the Recovery with that ID: done, and the server that runs is the new one;
	// or not done, and then Trouble says why when Task is empty.
	Recovery uint64 `json:"recovery,omitempty"`
	Rebuilt  bool   `json:"rebuilt,omitempty"`

	Task     string  `json:"task,omitempty"`     // rewind, rebuild, ...; "" none
	Progress float64 `json:"progress,omitempty"` // of Task, 0 to 1
	Detail   string  `json:"detail,omitempty"`   // of Task, for the operator
	Trouble  string  `json:"trouble,omitempty"`  // why the last Task failed, or what is refused; "" nothing

	// Of a primary with a Guarantee: the ID of the one that is in force, and whose standbys have what was acknowledged before;
	// and the backends that stream, so that commits can wait for them.
	Guaranteed uint64   `json:"guaranteed,omitempty"`
	Followers  []string `json:"followers,omitempty"`
	// Stalled lists the standbys that are connected and have stopped confirming WAL. They are not among Followers.
	Stalled []string `json:"stalled,omitempty"`
	// Renamed is set when the Guarantee has a Token and no chosen standby streams under its plain name.
	Renamed bool `json:"renamed,omitempty"`
	// Impostors remain listed after the server has stopped, because a failover must heed them.
	Impostors []Impostor `json:"impostors,omitempty"`
	// Streamed is how far a standby that streams from the recorded primary has received WAL, also if it refuses logins.
	Streamed LSN `json:"streamed,omitempty"`
	// Restores is set for a standby with a restore_command that its agent can suspend for a switchover.
	Restores bool `json:"restores,omitempty"`
	// NoHotStandby is set for a standby that runs with hot_standby = off, and so can never be promoted.
	NoHotStandby bool `json:"no_hot_standby,omitempty"`
	// RemoteApply is set if the server, a database or a role has synchronous_commit = remote_apply.
	RemoteApply bool `json:"remote_apply,omitempty"`

	// WALDirectory is the target of pg_wal if that is a symbolic link. A first copy of this server uses the same path.
	WALDirectory string `json:"wal_directory,omitempty"`
	// Archived is of the primary, or of a former primary, if it archives its WAL.
	Archived *Archived `json:"archived,omitempty"`
	// CrashedAgain is set while a primary on a shared disk is left stopped after its second crash within CrashWindow.
	CrashedAgain bool `json:"crashed_again,omitempty"`

	Problems []LocalProblem `json:"problems,omitempty"` // that last and are no reason for a step
	Disk     *LocalDisk     `json:"disk,omitempty"`     // that another host has, too; nil: it has its disk to itself
}

// Archived says which WAL the primary of a timeline has put into the archive: the segments of its own timeline before To, and those
// of earlier timelines between From and To.
type Archived struct {
	Timeline uint32 `json:"timeline"`
	From     LSN    `json:"from"`
	To       LSN    `json:"to"`
	Final    bool   `json:"final,omitempty"` // the server is no longer the primary, so only its agent archives more
}

// ProcessEvidence is what the processes of a server do while their agent waits for an answer.
// Its times are those that had passed when the report was made.
type ProcessEvidence struct {
	Answered   time.Duration `json:"answered,omitempty"`   // since the server last answered its agent; 0: it never has
	Unanswered time.Duration `json:"unanswered,omitempty"` // since the question that waits for an answer; 0: none does
	// Idle: since the process that has the question has done nothing, though it only has to
	// answer that it is there: it is stopped, or it sleeps. 0: it works, waits for a disk, or for a processor.
	Idle time.Duration `json:"idle,omitempty"`
	// Frozen: since the postmaster has been stopped by a signal; 0: it is not.
	Frozen time.Duration `json:"frozen,omitempty"`
}

// Reported is a Report as the leader keeps it.
type Reported struct {
	Report
	At time.Time // by the leader's clock, when it came in
}
