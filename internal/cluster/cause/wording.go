package cause

import "github.com/jackc/pgerrcode"

// Wording has the text of each code that is not in sentences, or that has been reworded. A name in braces stands
// for a field of the Cause (see Cause.field). To reword a cause, add or change its line here. Only tests modify
// the map.
var Wording = map[Code]string{
	Quoted:       "{quote}",
	Both:         "{inner}; {next}",
	LastSQLState: "{condition}, last SQLSTATE {sqlstate}",

	CertificateRejected:  "the certificate of {primary} fails verification on member {member}",
	NoNewConnections:     "blocked: it is running, but {members} cannot open a new connection to it",
	NoLargePackets:       "blocked: it is running, but large packets do not pass between its host and {members}",
	RefusesLogins:        "it refuses every login with SQLSTATE {sqlstate}",
	NoStandbyAdmits:      "no standby that could take over is known to accept logins",
	NoRemoteStandby:      "no standby at another site is available to confirm commits",
	OwnSyncNames:         "the primary has its own synchronous_standby_names",
	ReplacesOwnSyncNames: "failover.synchronous replaces the server's own synchronous_standby_names",
	AutoSyncUnused:       "the cluster has no standby that failover.synchronous: auto could use",
	FetchingForSite:      "{standby} is fetching WAL from {backend}, because it is at the site of the old primary",
	FetchingForMatch:     "{standby} is fetching WAL from {backend}, because its host matches the databases better",
	FetchingForReplay:    "{standby} is fetching WAL from {backend}, because it can accept writes sooner",
	FetchingForDefect:    "{standby} is fetching WAL from {backend}, which is not ready to become the primary",
	AdmitsNoMember:       "admits no member: it was down, and now rejects the logins of {members}",
	FetchingAsTarget:     "{standby} is fetching WAL from {backend}, because an operator has named it",
	CrashRecovery:        "recovering: its crash recovery has taken {duration}, and a standby has every acknowledged commit",

	Superseded:         "{backend} is a primary on timeline {timeline}, and {primary} accepts no sessions",
	SeveralPrimaries:   "several servers are primaries, and their WAL positions are unavailable",
	KeepsCommits:       "it has commits that the cluster lacks",
	NotRecordedPrimary: "it runs as a primary, but is not the recorded primary",
	StandbyCluster:     "Patroni runs a standby cluster",
	LostSentWAL:        "it has lost WAL that {standby} received from it",
	Restored:           "it has lost WAL, so it stays stopped",
	CommitsAtRisk:      "{quote}; start that server, or give up those commits with pgproxy promote {standby} --accept-loss",
	BeyondMaxLoss:      "{standby} may lack up to {duration} of commits, which exceeds failover.max_loss; start {primary}, or give them up with pgproxy promote {standby} --accept-loss",
	BeyondRecord:       "{standby} may lack commits of any age, which exceeds failover.max_loss; start {primary}, or give them up with pgproxy promote {standby} --accept-loss",
	LostFlushedWAL:     "{backend} has lost WAL that it had flushed; start {primary}, or give up that WAL with pgproxy promote {standby} --accept-loss",
	GivenUpTwice:       "two failovers have just been given up; use pgproxy promote NODE, or pgproxy detach {primary} if it has stopped",
	StandbysDamaged:    "the new WAL of {backend} may have damaged the standbys; save the missing rows from a standby, and then run pgproxy adopt {backend}",
	OldWALGone:         "{backend} came back without its old WAL",
	OldDataGone:        "the old data of {backend} is gone, because the server was reinstalled or its data directory was emptied",
	RestartedUnchecked: "{backend} restarted while no standby could confirm that its WAL was complete",
	PartnerCannotVote:  "{member} cannot vote",
	AfterOperation:     "writes have not resumed since the {operation}",

	Updated:        "PostgreSQL was updated",
	Upgrade:        "upgrade",
	ReceivedAllWAL: "{standby} has received all WAL",
	Upgraded:       "the cluster has a new major version now",
	UpgradeTouched: "the upgrade may have changed its files",
	UpgradeFailed:  "the upgrade failed",
	NoneUpgraded:   "no standby has the new major version yet; start {primary}, or if its host is destroyed, see upgrades.md on returning to the old version",
	OnlyUpgraded:   "{standby} may lack commits since the upgrade; start {primary}, or if its host is destroyed, run pgproxy promote {standby} --accept-loss",
	Downgraded:     "the cluster has returned to the old major version, without the commits since the upgrade",
	OnlyCopy:       "only {standby} has all commits, and it cannot be promoted: {inner}",
}

// conditions explains the SQLSTATEs with which PostgreSQL can refuse a write probe. An entry of two characters
// stands for the other codes of its class.
var conditions = map[string]string{
	pgerrcode.TooManyConnections:     "the primary has too many connections",
	pgerrcode.DiskFull:               "a disk of the primary is full",
	pgerrcode.OutOfMemory:            "the primary is out of memory",
	"53":                             "the primary lacks a resource",
	pgerrcode.ProgramLimitExceeded:   "the primary has reached a limit, such as that for transaction IDs",
	pgerrcode.LockNotAvailable:       "the write probe cannot get a lock",
	pgerrcode.ReadOnlySQLTransaction: "the primary is read-only",
	pgerrcode.CannotConnectNow:       "the primary is starting, stopping or recovering from a crash",
	pgerrcode.AdminShutdown:          "the primary terminates sessions",
	pgerrcode.CrashShutdown:          "a process of the primary has crashed",
	pgerrcode.QueryCanceled:          "the primary cancels the write probe",
	pgerrcode.InvalidCatalogName:     "the database of the write probe does not exist",
	pgerrcode.InsufficientPrivilege:  "the write probe lacks a privilege, or the primary cannot write a file",
	"08":                             "connections to the primary fail",
	"28":                             "the primary refuses the monitor role",
	"58":                             "the primary has a system error, such as an I/O error",
	"XX":                             "the primary has an internal error or corrupt data",
}
