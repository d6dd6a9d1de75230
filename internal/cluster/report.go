package cluster

import (
	"errors"
	"time"
)

// Report is the status that a member sends to the leader with each lease request, and immediately after a
// change. It is not replicated. It contains ages instead of timestamps, because the hosts' clocks are not
// synchronized.
type Report struct {
	Member  string        `json:"member"`
	Witness bool          `json:"witness,omitempty"`
	Leaving bool          `json:"leaving,omitempty"` // the member is about to stop, so its virtual IPs must move
	Format  int           `json:"format"`            // highest format level that the member can read
	Up      time.Duration `json:"up"`                // time since the member's process started
	Epoch   uint64        `json:"epoch"`             // epoch of the last State that the member has applied
	// Leaderless is the part of Up that passed before the member first had a leader.
	Leaderless time.Duration `json:"leaderless,omitempty"`
	// Site is the site in the member's configuration file. Decisions use State.Sites instead.
	Site string `json:"site,omitempty"`
	// TwoHostsFault is the reason why watchdog.two_hosts would not work on this member, or empty.
	TwoHostsFault string `json:"two_hosts_fault,omitempty"`
	// Differs describes how the member's configuration file differs from the configuration in the State. It
	// is empty if they agree.
	Differs string `json:"differs,omitempty"`
	// Config is a fingerprint of the backends and the failover.synchronous settings in the member's
	// configuration file.
	Config  string `json:"config,omitempty"`
	Version string `json:"version,omitempty"` // pgproxy version of the member, for display
	Managed bool   `json:"managed,omitempty"` // the member runs with failover.mode managed; never set before Release101
	// Keys holds the running values of the configuration keys that must be equal on all members.
	Keys map[string]string `json:"keys,omitempty"`
	// Compared holds the other keys that should be equal, and the client rules. It is nil for a witness.
	Compared Values `json:"compared,omitzero"`
	// Shared is the revision of the shared configuration that is in effect on the member. Closed is true if the
	// member admits no client, because it cannot apply the current one. Unlike Fault, that does not affect its server.
	Shared uint64 `json:"shared,omitempty"`
	Closed bool   `json:"closed,omitempty"`
	// TurnsAway is true while the member sends its clients to another site, because it is cut off from the primary.
	// TurnedAway stays true for some seconds longer.
	TurnsAway  bool `json:"turns_away,omitempty"`
	TurnedAway bool `json:"turned_away,omitempty"`

	Probes []ProbeResult `json:"sights,omitempty"` // latest probe result for each backend
	Local  *Local        `json:"local,omitempty"`  // report of the member's agent; nil if it has none
	// Zones has a checksum of each backend's time zones. Only the leader sets it, so that the other members need not read them.
	Zones map[string]string `json:"zones,omitempty"`

	// These fields tell the leader that the member has completed a step of a failover or switchover. Each
	// holds the ID of that operation. Drained means that the member has no more statements running on the old
	// primary. BarrierAcknowledged means that it has closed its connections to the old primary.
	Drained             uint64 `json:"drained,omitempty"`
	BarrierAcknowledged uint64 `json:"barred,omitempty"`

	Links []Link `json:"links,omitempty"` // one entry for each virtual IP in the member's configuration file

	// NoReaders is the reason why the member has been sending all reads to the primary for some time. It is
	// empty if standbys get reads, or if reads are meant to go to the primary.
	NoReaders string `json:"no_readers,omitempty"`
	// Unwatched is the number of databases in use that exceed the member's limit on listeners for schema changes.
	Unwatched int `json:"unwatched,omitempty"`

	// Outcome tells whether logins and commits through this member succeed. It is nil for a witness.
	Outcome *Outcome `json:"outcome,omitempty"`
	// Fault describes an error that keeps the member itself from working, such as a data_dir that is not
	// writable.
	Fault string `json:"fault,omitempty"`
	// Silences lists the member's tolerated silences that last or have ended recently.
	Silences []ReportedSilence `json:"silences,omitempty"`
	// LoopStall is the time since one of the member's event loops was last stalled, or 0 if that has never
	// happened.
	LoopStall time.Duration `json:"loop_stall,omitempty"`
	// NoDescriptors is how long the member's process has been unable to open a file, or 0. It then cannot open or accept a
	// connection either. FewDescriptors is how long its clients have used their whole share of the descriptors, or 0.
	NoDescriptors  time.Duration `json:"no_descriptors,omitempty"`
	FewDescriptors time.Duration `json:"few_descriptors,omitempty"`
	// FailingHooks names the entries of on_event that keep failing on the member, with their errors. The first has
	// done so for FailingHooksFor.
	FailingHooks    string        `json:"failing_hooks,omitempty"`
	FailingHooksFor time.Duration `json:"failing_hooks_for,omitempty"`
	// Certificates lists the certificates of the member's peers that are about to expire or fail verification.
	Certificates []CertificateFault `json:"certificates,omitempty"`
	// HBAFault is the reason why the member cannot update the members' lines in its server's pg_hba.conf, or empty.
	HBAFault string `json:"hba_fault,omitempty"`
	// EarlierSetUp describes the risks that an earlier pgproxy init has left on the member's host, or is empty.
	EarlierSetUp string `json:"earlier_set_up,omitempty"`
	// OpenKeys lists those of AccessKeys that the member treats as Everywhere, because an earlier release has set it up.
	OpenKeys []string `json:"open_keys,omitempty"`
	// BootFault describes the units that systemd would wrongly start or leave out at the host's next boot, or is empty.
	BootFault string `json:"boot_fault,omitempty"`
	// ServerUnit is the unit of PostgreSQL's package in which the member's server runs, although its agent would start
	// it elsewhere. Otherwise it is empty.
	ServerUnit string `json:"server_unit,omitempty"`
	// RestartRun is the Restart.ID of the run that a command on this member is carrying out or proposing, or 0.
	RestartRun uint64 `json:"restart_run,omitempty"`
	// Unreached lists the virtual IPs of other members that this member can no longer connect to.
	Unreached []Unreached `json:"unreached,omitempty"`
	// NeverReached lists those to which it has not connected since they moved to their holder. No decision uses it.
	NeverReached []Unreached `json:"never_reached,omitempty"`
	// OnceReached lists the virtual IPs to which the member has connected on any holder, at ClientPort.
	OnceReached []string `json:"once_reached,omitempty"`
	ClientPort  string   `json:"client_port,omitempty"`

	// MemberLinks has the state of the member's link to each address of the other members.
	MemberLinks []MemberLink `json:"member_links,omitempty"`
	// Interfaces lists the faults of the network interfaces that the member depends on.
	Interfaces []InterfaceFault `json:"interfaces,omitempty"`
	// AddressFaults lists the host names and virtual IPs that would not work on the member. No decision uses it.
	AddressFaults []AddressFault `json:"address_faults,omitempty"`

	Patroni *PatroniReport `json:"patroni,omitempty"` // nil unless the member's failover.mode is patroni

	// Pause is non-nil while the member is enforcing a pause, that is, it starts no statement on the primary.
	Pause *PauseReport `json:"pause,omitempty"`
}

// DiffersByFault is the prefix of Report.Differs if the member's configuration file has an error. The error
// message follows it.
const DiffersByFault = "the file has an error, so the previous configuration remains in effect: "

// PauseReport describes the progress of a pause on one member.
type PauseReport struct {
	Running int `json:"running"` // number of sessions that are still active on the primary
}

// ProbeResult is the result of a member's last probe of one backend, as it is sent to the leader. Most fields
// are those of Observation.
type ProbeResult struct {
	Backend  string        `json:"backend"`
	Address  string        `json:"address"`
	Age      time.Duration `json:"age"`            // time between the end of the probe and the report
	Took     time.Duration `json:"took"`           // duration of the probe
	Seen     bool          `json:"seen,omitempty"` // the server has been Alive at least once since the member started
	Alive    bool          `json:"alive,omitempty"`
	Ready    bool          `json:"ready,omitempty"`
	Refused  bool          `json:"refused,omitempty"` // the host refused the connection
	Error    string        `json:"error,omitempty"`
	Failures int           `json:"failures,omitempty"`
	Role     Role          `json:"role,omitempty"`
	SystemID uint64        `json:"system_id,omitempty"`
	Timeline uint32        `json:"timeline,omitempty"`
	// LSN is the server's WAL position. For a primary that is not Ready, it is the position three seconds
	// before the last successful probe, which a streaming standby is expected to have reached.
	LSN          LSN       `json:"lsn,omitempty"`
	LagBytes     uint64    `json:"lag_bytes,omitempty"`
	PostmasterAt time.Time `json:"postmaster_at,omitzero"`
	Streaming    bool      `json:"streaming,omitempty"` // the standby is streaming, according to itself or to its primary
	// SyncState is pg_stat_replication.sync_state. A change of it makes the member report at once.
	SyncState string `json:"sync_state,omitempty"`
	SyncNames string `json:"sync_names,omitempty"` // synchronous_standby_names, if the server is a primary
	// Sync describes the synchronous standbys if the server is the recorded primary. It is nil if they are
	// unknown.
	Sync *SyncView `json:"sync,omitempty"`
	// LoginRefused is the server's error message if it rejects logins of the monitor role.
	LoginRefused string `json:"login_refused,omitempty"`
	// CommitWaits is true if a commit on this primary has waited for a synchronous standby since the previous
	// probe.
	CommitWaits bool `json:"commit_waits,omitempty"`
	// Evidence is sent even if it is zero, because a leader of 1.5.0 judges a probe without it by other rules.
	Evidence Evidence `json:"evidence"`

	StartsOrStops bool   `json:"starts_or_stops,omitempty"`
	NoPositions   string `json:"no_positions,omitempty"`
	Run           Run    `json:"run,omitzero"`
	// HostMismatches is the number of HostDifference.Mismatches of a standby.
	HostMismatches int `json:"host_mismatches,omitempty"`
}

// Observation converts the result of a probe that ended at the given time.
func (r *ProbeResult) Observation(at time.Time) Observation {
	o := Observation{
		Backend: r.Backend, Address: r.Address, At: at, ProbeDuration: r.Took,
		Alive: r.Alive, Ready: r.Ready, Refused: r.Refused, Failures: r.Failures,
		Role: r.Role, SystemID: r.SystemID, Timeline: r.Timeline, LSN: r.LSN, LagBytes: r.LagBytes,
		PostmasterAt: r.PostmasterAt, Streaming: r.Streaming, StartsOrStops: r.StartsOrStops, NoPositions: r.NoPositions, Run: r.Run,
	}
	if r.Error != "" {
		o.Err = errors.New(r.Error)
	}
	return o
}

// LastReady returns the newest of the members' probes that ran its query on b's current address. It returns
// false if no member's last probe did.
func (all Reports) LastReady(b *Backend) (last Observation, ok bool) {
	for _, r := range all {
		for i := range r.Probes {
			p := &r.Probes[i]
			at := r.At.Add(-p.Age)
			ranQuery := p.Backend == b.Name && p.Address == b.Address && p.Ready
			newest := !ok || at.After(last.At)
			if ranQuery && newest {
				last, ok = p.Observation(at), true
			}
		}
	}
	return last, ok
}

// Evidence holds the timings that distinguish a dead backend from a slow one. All durations are measured at
// the time of the report.
type Evidence struct {
	// time since the backend last responded to this member; 0 if it never has
	Answered time.Duration `json:"answered,omitempty"`
	// Unanswered is the age of the query that is pending on the probe's connection. Without an open
	// connection, it is how long the probes have been failing. It is 0 if neither applies.
	Unanswered time.Duration `json:"unanswered,omitempty"`
	// Unacknowledged is the age of the data that the backend's host has not acknowledged over TCP. Without an
	// open connection, it is how long attempts to connect have not reached the host. It is 0 if neither
	// applies.
	Unacknowledged time.Duration `json:"unacknowledged,omitempty"`
	// age of the login to which no server process has responded; 0 if there is none
	NoLogin time.Duration `json:"no_login,omitempty"`
	// time since this standby last received a message from its primary; 0 if unknown
	Heard time.Duration `json:"heard,omitempty"`
	// Blockage is set if new connections fail while the probe's connection works.
	Blockage Blockage `json:"blockage,omitzero"`
	// ExchangedLarge is the time since a new session last exchanged a large message with the backend, or 0. A member tries
	// that only while it loses large packets on its link to the backend's host.
	ExchangedLarge time.Duration `json:"exchanged_large,omitempty"`
}

// Link describes whether a member is able to hold one virtual IP.
type Link struct {
	Address  string `json:"address"`
	Carrier  bool   `json:"carrier"`            // the network interface exists, is up and has a carrier
	Gateway  bool   `json:"gateway"`            // a host in vip.check responds, or there is no host to check
	Held     bool   `json:"held,omitempty"`     // the virtual IP is currently on the interface
	Hardware string `json:"hardware,omitempty"` // MAC address of the interface
	Foreign  string `json:"foreign,omitempty"`  // MAC address of a host outside the cluster that claims the virtual IP
	Reads    *Reads `json:"reads,omitempty"`    // set only for a virtual IP for reads

	Replication bool `json:"replication,omitempty"` // the virtual IP is for replication connections

	// Offline is how long Carrier or Gateway has been false.
	Offline time.Duration `json:"offline,omitempty"`
	// Missing is how long the virtual IP has been assigned to this member without being on its interface.
	Missing time.Duration `json:"missing,omitempty"`
	// Failed is true for a while after the member has been unable to add the virtual IP to its interface for
	// timing.OutageAfter. It keeps the leader from assigning the virtual IP to this member again immediately.
	Failed bool `json:"failed,omitempty"`
}

// Online reports whether the interface has a carrier and reaches its gateway.
func (l *Link) Online() bool { return l.Carrier && l.Gateway }

// Reads describes how well the standby on a member's host can serve read-only sessions.
type Reads struct {
	StandbysOnly bool `json:"standbys_only,omitempty"` // the virtual IP stays unassigned while there is no standby
	// Late is how long the standby's lag has exceeded balance.max_lag. It is 0 if the lag is within the
	// limit.
	Late time.Duration `json:"late,omitempty"`
	// Near is true if the standby's lag is less than half of balance.max_lag, or if there is no such limit.
	Near bool `json:"near,omitempty"`
	// Promoted is set while the virtual IP still has sessions that began before the standby was promoted.
	Promoted bool `json:"promoted,omitempty"`
}

// ServerState is the state of a server that its agent derives from the server's processes and files.
type ServerState uint8

// The states of a local server.
const (
	ServerUnknown  ServerState = iota
	ServerMissing              // the data directory is missing or has no PG_VERSION file
	ServerStopped              // not running; Local.Clean reports whether it was shut down cleanly
	ServerStarting             // running, but not accepting connections yet
	ServerPrimary              // running and writable
	ServerStandby              // running in recovery
	ServerHung                 // running, but not responding
	ServerBusy                 // the agent is running Local.Task on the server
)

var serverStateNames = []string{"unknown", "missing", "stopped", "starting", "primary", "standby", "hung", "busy"}

// String returns the name of the state.
func (s ServerState) String() string { return enumName(serverStateNames, s) }

// MarshalText encodes the state as its name.
func (s ServerState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText decodes the name of a state. An unknown name from a newer version becomes ServerUnknown.
func (s *ServerState) UnmarshalText(text []byte) error {
	*s = ServerUnknown
	_ = parseEnum(s, serverStateNames, text, "")
	return nil
}

// Postmaster is the state of a server's postmaster process, as seen by its agent.
type Postmaster uint8

// The states of a postmaster.
const (
	PostmasterUnknown  Postmaster = iota // the agent could not inspect the process
	PostmasterGone                       // there is no postmaster; other processes of the server may remain
	PostmasterRunning                    // the postmaster is running
	PostmasterStopping                   // the postmaster has received a shutdown request
	PostmasterKilled                     // the postmaster exited without a shutdown; other processes of the server may remain
)

var postmasterNames = []string{"unknown", "gone", "running", "stopping", "killed"}

// String returns the name of the state.
func (s Postmaster) String() string { return enumName(postmasterNames, s) }

// MarshalText encodes the state as its name.
func (s Postmaster) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText decodes the name of a state. An unknown name from a newer version becomes PostmasterUnknown.
func (s *Postmaster) UnmarshalText(text []byte) error {
	*s = PostmasterUnknown
	_ = parseEnum(s, postmasterNames, text, "")
	return nil
}

// Local is an agent's report on the server that runs on its host.
type Local struct {
	Backend string        `json:"backend"`
	Age     time.Duration `json:"age"` // time between the inspection and the report
	Server  ServerState   `json:"server"`

	Postmaster Postmaster `json:"postmaster,omitzero"`
	// Processes describes what the server's processes are doing. It is nil if the agent has not queried the server.
	Processes *ProcessEvidence `json:"processes,omitempty"`
	// Clean is true if pg_control shows a clean shutdown, that is, the state "shut down" or "shut down in
	// recovery".
	Clean bool `json:"clean,omitempty"`
	// WasPrimary is true if a stopped server was a primary when it stopped.
	WasPrimary bool   `json:"was_primary,omitempty"`
	SystemID   uint64 `json:"system_id,omitempty"`
	Timeline   uint32 `json:"timeline,omitempty"`
	// End is the end of the server's WAL. For a standby it is the greater of the received and replayed
	// positions. For a server that was shut down it is a position after the shutdown checkpoint.
	End     LSN    `json:"end,omitempty"`
	History []Fork `json:"history,omitempty"` // timeline history of Timeline, oldest first
	// WAL describes the WAL files of a standby, even a stopped one. It is nil if they are unknown.
	WAL        *WALExtent `json:"wal,omitempty"`
	Comparison Comparison `json:"comparison,omitzero"`
	// WALLimit is a position that the WAL of a stopped primary does not exceed, or 0. Only the agent's own member knows it.
	WALLimit LSN `json:"-"`
	// Marker is true if a rewind or a rebuild in place has begun and not finished, according to the agent's
	// marker file. The server's data cannot be trusted then.
	Marker bool `json:"marker,omitempty"`
	// OldVersion is the major version of the data that the host has kept from before an upgrade, if a standby can start on it.
	OldVersion int  `json:"old_version,omitempty"`
	DiskSlow   bool `json:"disk_slow,omitempty"` // the agent's test write with fsync has exceeded the probe timeout
	// DiskHangs is how long neither the agent's test write nor the server's pending WAL has reached the disk.
	DiskHangs time.Duration `json:"disk_hangs,omitempty"`
	// Storage is the reason why the agent expects the server's writes to fail: a disk is full or read-only,
	// or the agent's test write has failed.
	Storage string `json:"storage,omitempty"`
	// RecentlyFull is true while the server's disk is full, and afterward until the agent has had time to start the
	// server again.
	RecentlyFull bool `json:"recently_full,omitempty"`
	// WriteHangs is how long the agent's test write has been pending. Unlike DiskHangs, it ignores whether
	// the server can flush WAL, because the WAL may be on another disk or there may be nothing to flush.
	WriteHangs time.Duration `json:"write_hangs,omitempty"`
	// WALStalled is how long a primary has had WAL to flush without flushing any.
	WALStalled time.Duration `json:"wal_stalled,omitempty"`
	// ReadOnly is true if the configuration files of this primary enable default_transaction_read_only.
	ReadOnly bool `json:"read_only,omitempty"`
	Delayed  bool `json:"delayed,omitempty"` // recovery_min_apply_delay is set
	// Fenced is true if the agent has restarted its primary as a standby because its member had no majority
	// (S7). It stays true until the server is the primary again or streams from another primary.
	Fenced bool `json:"fenced,omitempty"`

	// The following fields report the agent's progress in the failover or switchover whose ID is Operation.
	// Detached means that the WAL receiver has exited, so End no longer grows. Promoted means that the
	// promotion has succeeded. Stopped means that the server was shut down cleanly, and Restarted that it was
	// started again.
	Operation uint64 `json:"operation,omitempty"`
	Detached  bool   `json:"detached,omitempty"`
	Promoted  bool   `json:"promoted,omitempty"`
	Stopped   bool   `json:"stopped,omitempty"`
	Restarted bool   `json:"restarted,omitempty"`
	Flushed   bool   `json:"flushed,omitempty"` // the server has written a checkpoint since the operation began
	Failed    string `json:"failed,omitempty"`  // reason why the agent cannot perform its step of the operation
	// Promotion has what the history records if this server is promoted.
	Promotion Promoted `json:"promotion,omitzero"`
	// Conversion is set once the agent has finished or undone its work in PhaseConvert.
	Conversion *Conversion `json:"conversion,omitempty"`

	// Rebuilt is true if the rebuild whose ID is Recovery is complete and the server runs on the new data. If
	// Rebuilt is false and no Task is running, Trouble contains the reason.
	Recovery uint64 `json:"recovery,omitempty"`
	Rebuilt  bool   `json:"rebuilt,omitempty"`
	// Replaying is true while the data is a restored backup that has not caught up with the primary (S9).
	Replaying bool `json:"replaying,omitempty"`
	// WantsRebuild is the reason why the agent asks for a rebuild request. If Recovery is set, it asks that this
	// request use pg_basebackup.
	WantsRebuild   string `json:"wants_rebuild,omitempty"`
	RebuildCommand bool   `json:"rebuild_command,omitempty"` // the host has agent.rebuild_command
	// OnlyInPlace is the reason why a running standby can only be rebuilt in place. It is empty if none is known.
	OnlyInPlace string `json:"only_in_place,omitempty"`
	// RestoreNext is the command of pgproxy restore that continues the restore of this server, such as "try".
	RestoreNext string `json:"restore_next,omitempty"`
	// SignalFile is "recovery.signal" or "standby.signal" if a running primary has that file.
	SignalFile string `json:"signal_file,omitempty"`

	Restart RestartResult `json:"restart,omitzero"` // result of the last restart that pgproxy restart requested
	// Update is non-nil while the server runs a program that has been replaced on disk. Otherwise OldLibraries names the
	// replaced libraries that its postmaster has loaded.
	Update       *Update  `json:"update,omitempty"`
	OldLibraries []string `json:"old_libraries,omitempty"`
	// Limits is nil if the running values are unknown. Configured is 0 unless Update is Ready, and Replayed is not used.
	Limits []Limit `json:"limits,omitempty"`
	// Settings holds the values of the settings that should be the same on all servers, except those that have
	// their default value. It contains no secrets, and is nil if the settings are unknown.
	Settings map[string]string `json:"settings,omitzero"`
	// MoreSettings holds the settings that earlier releases do not compare, and the HBA rules. It is nil if they are
	// unknown.
	MoreSettings Values `json:"more_settings,omitzero"`
	// MissingExtensions names the installed extensions whose files the host lacks.
	MissingExtensions []string     `json:"missing_extensions,omitempty"`
	Shared            SharedStatus `json:"shared,omitzero"`
	// Unmet lists the first of the collations and files that the databases need and the host does not provide.
	Unmet []HostNeed `json:"unmet,omitempty"`
	// Dictionaries has a checksum of each file that a text search dictionary uses, or FileMissing.
	Dictionaries Values `json:"dictionaries,omitempty"`
	// HostChecked is true if the agent has tried to check every database, so that Unmet can be compared with that of
	// another host.
	HostChecked bool `json:"host_checked,omitempty"`
	// NewLogin is the SQLSTATE of the agent's last test login, which is 00000 for a success. The agent tests a login
	// only while writes fail or the primary refuses the monitor role. Otherwise NewLogin is "".
	NewLogin string `json:"new_login,omitempty"`
	// Logical is nil unless the server is running and its logical slots are known.
	Logical *LogicalReport `json:"logical,omitempty"`

	Task     string  `json:"task,omitempty"`     // running task, such as "rewind" or "rebuild"; empty if there is none
	Progress float64 `json:"progress,omitempty"` // progress of Task, from 0 to 1
	Detail   string  `json:"detail,omitempty"`   // description of Task for the operator
	Work     Work    `json:"work,omitzero"`
	// Replayed is the replay position of a standby, and ReplayTime the estimated time until it reaches End.
	Replayed   LSN           `json:"replayed,omitempty"`
	ReplayTime time.Duration `json:"replay_time,omitempty"`
	// SlowReplayFor is how long ReplayTime has been at least LongReplay.
	SlowReplayFor time.Duration `json:"slow_replay_for,omitempty"`
	// reason why the last task failed or why the agent refuses to act; empty if there is none
	Trouble string `json:"trouble,omitempty"`
	// Failing is the error of a step that has failed twice and is still needed. Unlike Trouble, it stays during the next
	// attempt, and is only for display.
	Failing string `json:"failing,omitempty"`

	// Guaranteed is the ID of pgproxy's choice of synchronous standbys (Guarantee.ID), once that choice is in
	// effect on this primary and its standbys have all earlier commits. Followers lists the backends that
	// stream from this primary and can therefore confirm commits.
	Guaranteed uint64   `json:"guaranteed,omitempty"`
	Followers  []string `json:"followers,omitempty"`
	// SendersUnknown is true if the agent has not read the WAL senders of this primary, for example because it has just
	// started. An empty Followers then means nothing.
	SendersUnknown bool `json:"senders_unknown,omitempty"`
	// CaughtUp lists the Followers that lack at most a moment of WAL. It is set only while there is no Guarantee, or a standby is Stalled.
	CaughtUp []string `json:"caught_up,omitempty"`
	// OwnSyncNames is true if the operator has set synchronous_standby_names on this primary, even if pgproxy's value
	// overrides it. SyncReceivers has the application_names that this value lets confirm commits, and that belong to
	// no backend.
	OwnSyncNames  bool     `json:"own_sync_names,omitempty"`
	SyncReceivers []string `json:"sync_receivers,omitempty"`
	// Waiting is the ID of that choice once commits wait, even if no standby is connected. It is set only during
	// State.StrictPending.
	Waiting uint64 `json:"waiting,omitempty"`
	// Stalled lists the standbys that are connected and have stopped confirming WAL. They are not among Followers.
	Stalled []string `json:"stalled,omitempty"`
	// Renamed is true once the synchronous standbys have changed to their unique application_names (see
	// Guarantee.Token), so that none still streams under its backend name.
	Renamed bool `json:"renamed,omitempty"`
	// Impostors lists the replication connections that pose as a standby. They remain listed after the server
	// has stopped, because a failover must take them into account.
	Impostors []Impostor `json:"impostors,omitempty"`
	// Streamed is the WAL position that a standby has received from the recorded primary. It is set even if
	// the standby refuses logins.
	Streamed LSN `json:"streamed,omitempty"`
	// Restores is set for a standby with a restore_command that its agent can suspend for a switchover.
	Restores bool `json:"restores,omitempty"`
	// NoHotStandby is set for a standby that runs with hot_standby = off, and so can never be promoted.
	NoHotStandby bool `json:"no_hot_standby,omitempty"`
	// RemoteApply is set if the server, a database or a role has synchronous_commit = remote_apply.
	RemoteApply bool `json:"remote_apply,omitempty"`

	// WALGivenUp lists the standbys whose WAL this primary has given up for space, until they stream again.
	WALGivenUp []string `json:"wal_given_up,omitempty"`
	// VacuumHeld lists the standbys whose slots on this primary keep vacuum from removing rows.
	VacuumHeld []VacuumHold `json:"vacuum_held,omitempty"`
	// SpaceUsers describes what takes up space that the agent does not free, while a disk is nearly full.
	SpaceUsers []string `json:"space_users,omitempty"`

	// WALDirectory is the target of pg_wal if that is a symbolic link. A standby that takes its first base
	// backup from this server puts its WAL at the same path.
	WALDirectory string `json:"wal_directory,omitempty"`
	// Archived describes which WAL the server has archived as a primary. It is set for the current or a
	// former primary that archives its WAL.
	Archived *Archived `json:"archived,omitempty"`
	// ForeignTimelines holds the history files that the agent has found in the WAL archive above the cluster's timeline.
	ForeignTimelines map[uint32][]byte `json:"foreign_timelines,omitempty"`
	// ArchivingHeld is true after a major upgrade until the agent knows that the command of --before-archiving has
	// succeeded. OldWALWaits is true while the host has WAL of the old version to archive.
	ArchivingHeld bool `json:"archiving_held,omitempty"`
	OldWALWaits   bool `json:"old_wal_waits,omitempty"`
	// CrashedAgain is true if a primary on a DRBD disk has crashed twice within CrashWindow. The agent then
	// leaves it stopped, so that the other host takes over.
	CrashedAgain bool `json:"crashed_again,omitempty"`

	// Readiness is nil until the agent has checked its server, and while the server is not running.
	Readiness *Readiness `json:"readiness,omitempty"`
	// StaysStopped is true if the agent does not start the server, because an operator has shut it down.
	StaysStopped bool `json:"stays_stopped,omitempty"`
	// Untried is true if the server has not run since the agent started, and the agent has yet to try a start as the primary.
	Untried bool `json:"untried,omitempty"`

	// Quiet lists the parts of a primary's WAL that a standby lacks, and that have no commit of an application.
	Quiet []Stretch `json:"quiet,omitempty"`
	// Keeps completes the phrase "the server" if it has commits that the cluster lacks, and that only an operator may give
	// up (S6). Expendable is true if the agent has ruled that out. Neither is set until the agent knows.
	Keeps      string `json:"keeps,omitempty"`
	Expendable bool   `json:"expendable,omitempty"`

	// Problems lists lasting conditions that the agent reports for the operator but does not fix.
	Problems []LocalProblem `json:"problems,omitempty"`
	Disk     *LocalDisk     `json:"disk,omitempty"` // state of the DRBD disk; nil if the server has none
}

// VacuumHold is a standby's slot that has an xmin.
type VacuumHold struct {
	Backend string `json:"backend"`
	Slot    string `json:"slot"`
	Failed  string `json:"failed,omitempty"` // why the xmin of a standby that has long been absent cannot be released
}

// These values of Local.Task are the stages of a rebuild with agent.rebuild_command.
const (
	TaskRestore = "restore" // the command runs; its progress is unknown
	TaskReplay  = "replay"  // the restored server replays WAL
)

// TaskRewind is the value of Local.Task during a rewind, which changes the control file and the timeline.
const TaskRewind = "rewind"

// TaskLink is the value of Local.Task while a standby links its table files after a major upgrade. TaskReplay follows.
const TaskLink = "link"

// Archived describes which WAL the primary of a timeline has archived: the segments of its own timeline
// before To, and the segments of earlier timelines between From and To.
type Archived struct {
	Timeline uint32 `json:"timeline"`
	From     LSN    `json:"from"`
	To       LSN    `json:"to"`
	// Final is true if the server is no longer the primary. PostgreSQL then archives no more WAL of this
	// timeline, but the agent still can.
	Final bool `json:"final,omitempty"`
}

// ProcessEvidence describes what the processes of a server are doing while the agent waits for the response
// to a query. All durations are measured at the time of the report.
type ProcessEvidence struct {
	// time since the server last responded to its agent; 0 if it never has
	Answered   time.Duration `json:"answered,omitempty"`
	Unanswered time.Duration `json:"unanswered,omitempty"` // age of the agent's pending query; 0 if none is pending
	// Idle is how long the process that received the agent's trivial query has been stopped, or asleep
	// without having begun to respond. It is 0 if the process is running, or is waiting for disk I/O or a
	// CPU. If the agent has no connection, Idle equals Frozen.
	Idle time.Duration `json:"idle,omitempty"`
	// Frozen is how long the postmaster has been stopped by a signal, or 0 if it is not stopped.
	Frozen time.Duration `json:"frozen,omitempty"`
}

// Reported is a Report together with the time at which the leader received it.
type Reported struct {
	Report
	At time.Time // time of receipt on the leader's clock
}

// CertificateFault describes a certificate that a member has met in a TLS handshake.
type CertificateFault struct {
	Backend  string    `json:"backend,omitempty"`  // the peer, if it is a server
	Rejected bool      `json:"rejected,omitempty"` // the verification fails; otherwise the certificate is about to expire
	Text     string    `json:"text"`               // the connection, the certificate and the remedy; only for operators
	Since    time.Time `json:"since"`              // by the member's clock; only for display
}

// Same reports whether f and other describe the same fault.
func (f CertificateFault) Same(other CertificateFault) bool {
	return f.Backend == other.Backend && f.Text == other.Text
}
