package plan

// Step is the next thing that the agent does. Why explains to the operator why the agent acts, or why it does
// nothing. Trouble is set if the situation needs an operator's attention.
type Step struct {
	Action    Action
	Source    string // backend to replicate, rewind or rebuild from
	Operation uint64 // ID of the failover or switchover that the step belongs to, or 0
	Recovery  uint64 // ID of the rebuild request (cluster.Recovery) that the step belongs to, or 0
	Restart   uint64 // ID of the restart request (cluster.Restart.Request) that the step belongs to, or 0
	InPlace   bool   // true if ActionRebuild removes the old data first
	// FromPrimary is true if ActionRebuild must use pg_basebackup.
	FromPrimary bool
	SetAside    bool    // true if ActionUndoConvert must not leave the old data directory in place
	Back        bool    // true if ActionSwitchVersion returns to the old version; SetAside then applies too
	Surplus     Surplus // the WAL that ActionExamine reads
	// For identifies the step and the cluster state that it is meant for. If it equals Attempt.For, the step
	// is a retry.
	For     string
	Why     string
	Trouble string
	Wants   string // see cluster.Local.WantsRebuild
}
