package cause

// Code identifies a kind of Cause. Its value is stored in the cluster state and never changes. A member shows a
// code that it does not know by its value, so a new code needs no new format level.
type Code string

// The codes for composition.
const (
	Quoted Code = "quoted" // a text that has no code
	Both   Code = "both"   // two causes: Inner and Next
)

// The evidence against a server. The first word of each text names a row of the table in docs/failover-details.md.
const (
	ShutDown             Code = "shut_down"
	NoProcess            Code = "no_process"
	PostmasterExited     Code = "postmaster_exited"
	Refused              Code = "refused"
	HostLost             Code = "host_lost"
	HostAndMemberLost    Code = "host_and_member_lost"
	LeftBehind           Code = "left_behind"
	Suspended            Code = "suspended"
	CutOff               Code = "cut_off"
	NoNewConnections     Code = "no_new_connections"
	NoLargePackets       Code = "no_large_packets"
	Hung                 Code = "hung"
	HungIdle             Code = "hung_idle"
	HungWithoutAgent     Code = "hung_without_agent"
	HostFrozen           Code = "host_frozen"
	Slow                 Code = "slow"
	SlowBusy             Code = "slow_busy"
	NoLogins             Code = "no_logins"
	NoLoginsWithoutAgent Code = "no_logins_without_agent"
	DiskHangs            Code = "disk_hangs"
	CannotWrite          Code = "cannot_write"
	Unreachable          Code = "unreachable"
)

// The reasons why a server cannot write.
const (
	DiskSilent        Code = "disk_silent"
	WALStalled        Code = "wal_stalled"
	WriteError        Code = "write_error"
	NoAgentForStandby Code = "no_agent_for_standby"
)

// The other reasons why a primary is replaced or gets no writes.
const (
	Ordered            Code = "ordered"
	HostShutdown       Code = "host_shutdown"
	Updated            Code = "updated"
	NotSeen            Code = "not_seen"
	DownAndCannotWrite Code = "down_and_cannot_write"
	CrashedTwice       Code = "crashed_twice"
	Demoted            Code = "demoted"
	RunsAsStandby      Code = "runs_as_standby"
	OtherSystem        Code = "other_system"
	OlderTimeline      Code = "older_timeline"
	Deserted           Code = "deserted"
	Superseded         Code = "superseded"
	SeveralPrimaries   Code = "several_primaries"
	NotRecordedPrimary Code = "not_recorded_primary"
	KeepsCommits       Code = "keeps_commits"
	NotPatroniLeader   Code = "not_patroni_leader"
	StandbyCluster     Code = "standby_cluster"
	LostSentWAL        Code = "lost_sent_wal"
	Restored           Code = "restored"
)

// The reasons why a failover waits or is given up.
const (
	NotReplaced       Code = "not_replaced"
	NotReplacedYet    Code = "not_replaced_yet"
	NoCandidate       Code = "no_candidate"
	PrimaryIsBack     Code = "primary_is_back"
	PrimaryCanRestart Code = "primary_can_restart"
	PromotionGivenUp  Code = "promotion_given_up"
	CommitsAtRisk     Code = "commits_at_risk"
	BeyondRecord      Code = "beyond_record"
	BeyondMaxLoss     Code = "beyond_max_loss"
	LostFlushedWAL    Code = "lost_flushed_wal"
	StandbysDamaged   Code = "standbys_damaged"
	GivenUpTwice      Code = "given_up_twice"
)

// The reasons why the loss of data in a change of the primary is unknown.
const (
	DataReplaced       Code = "data_replaced"
	DiskGivenUp        Code = "disk_given_up"
	OldWALGone         Code = "old_wal_gone"
	OldDataGone        Code = "old_data_gone"
	RestartedUnchecked Code = "restarted_unchecked"
)

// The reasons for the steps of a major upgrade.
const (
	Upgrade        Code = "upgrade"
	ReceivedAllWAL Code = "received_all_wal"
	Upgraded       Code = "upgraded"
	UpgradeTouched Code = "upgrade_touched"
	UpgradeFailed  Code = "upgrade_failed"
	OnlyCopy       Code = "only_copy"
	NoneUpgraded   Code = "none_upgraded"
	OnlyUpgraded   Code = "only_upgraded"
	Downgraded     Code = "downgraded"
)

// The reasons why one of two members continues alone.
const (
	PartnerFenced     Code = "partner_fenced"
	PartnerSilent     Code = "partner_silent"
	PartnerCannotVote Code = "partner_cannot_vote"
)

// The causes of outages.
const (
	Unknown             Code = "unknown"
	LastSQLState        Code = "last_sqlstate"
	NoMajority          Code = "no_majority"
	NotRunning          Code = "not_running"
	Paused              Code = "paused"
	MemberFault         Code = "member_fault"
	OperationUnderWay   Code = "operation_under_way"
	AfterOperation      Code = "after_operation"
	NoPrimary           Code = "no_primary"
	PrimaryFenced       Code = "primary_fenced"
	PrimaryDown         Code = "primary_down"
	NoLease             Code = "no_lease"
	MonitorRefused      Code = "monitor_refused"
	CertificateRejected Code = "certificate_rejected"
	PrimarySilent       Code = "primary_silent"
	PrimaryCannotWrite  Code = "primary_cannot_write"
	ReadOnly            Code = "read_only"
	CommitsWait         Code = "commits_wait"
	AddressUnavailable  Code = "address_unavailable"
)

// The reasons why clients cannot connect to a virtual IP.
const (
	NoHolder          Code = "no_holder"
	HolderUnreachable Code = "holder_unreachable"
	AddressNotAdded   Code = "address_not_added"
	AddressInUse      Code = "address_in_use"
	AddressUnreached  Code = "address_unreached"
)

// These codes require format level 10.
const (
	RefusesLogins    Code = "refuses_logins"
	NoStandbyAdmits  Code = "no_standby_admits"
	FetchingForMatch Code = "fetching_for_match"
	FetchingForSite  Code = "fetching_for_site"
	NoRemoteStandby  Code = "no_remote_standby"
	// These three codes require cluster.Release160.
	OwnSyncNames         Code = "own_sync_names"
	ReplacesOwnSyncNames Code = "replaces_own_sync_names"
	AutoSyncUnused       Code = "auto_sync_unused"
)

// These codes require format level 11.
const (
	CrashRecovery     Code = "crash_recovery"
	FetchingForReplay Code = "fetching_for_replay"
	FetchingAsTarget  Code = "fetching_as_target"
)

// These codes require format level 12.
const (
	AdmitsNoMember    Code = "admits_no_member"
	FetchingForDefect Code = "fetching_for_defect"
)
