package agent

import (
	"github.com/pgproxy/pgproxy/failover/internal/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// These types are the input and the output of Next, Report, NextGuarantee and LogicalWatch. Package
// failover/internal/plan defines and documents them.
type (
	Action        = plan.Action
	Attempt       = plan.Attempt
	DiskView      = plan.DiskView
	Examined      = plan.Examined
	Files         = plan.Files
	GuaranteeStep = plan.GuaranteeStep
	GuaranteeView = plan.GuaranteeView
	Identity      = plan.Identity
	LogicalView   = plan.LogicalView
	LogicalWatch  = plan.LogicalWatch
	Sender        = plan.Sender
	Server        = plan.Server
	Step          = plan.Step
	StopCause     = plan.StopCause
	TestWrite     = plan.TestWrite
	UpgradeFiles  = plan.UpgradeFiles
	View          = plan.View
)

// These are the values of Action.
const (
	ActionNone           = plan.ActionNone
	ActionStartPrimary   = plan.ActionStartPrimary
	ActionStartStandby   = plan.ActionStartStandby
	ActionRestartPrimary = plan.ActionRestartPrimary
	ActionRestartStandby = plan.ActionRestartStandby
	ActionStopClean      = plan.ActionStopClean
	ActionStopHard       = plan.ActionStopHard
	ActionKill           = plan.ActionKill
	ActionEndSenders     = plan.ActionEndSenders
	ActionCheckpoint     = plan.ActionCheckpoint
	ActionDetach         = plan.ActionDetach
	ActionPromote        = plan.ActionPromote
	ActionFollow         = plan.ActionFollow
	ActionRewind         = plan.ActionRewind
	ActionRebuild        = plan.ActionRebuild
	ActionFence          = plan.ActionFence
	ActionCleanUp        = plan.ActionCleanUp
	ActionConvert        = plan.ActionConvert
	ActionUndoConvert    = plan.ActionUndoConvert
	ActionSwitchVersion  = plan.ActionSwitchVersion
	ActionExamine        = plan.ActionExamine
)

// These are the values of StopCause.
const (
	StoppedUnknown     = plan.StoppedUnknown
	StoppedBeforeAgent = plan.StoppedBeforeAgent
	StoppedByOperator  = plan.StoppedByOperator
	StoppedFilled      = plan.StoppedFilled
)

// These are the values of Identity.
const (
	IdentityVerified = plan.IdentityVerified
	IdentityPending  = plan.IdentityPending
	IdentityDoubted  = plan.IdentityDoubted
	IdentityRefuted  = plan.IdentityRefuted
)

// Elsewhere is the value of Server.Follows for a standby whose replication settings were not written by this
// agent.
const Elsewhere = plan.Elsewhere

// Next returns the next step that brings the local server in line with the cluster state.
func Next(v View) Step { return plan.Next(v) }

// Report returns the agent's report to the leader.
func Report(v View) cluster.Local { return plan.Report(v) }

// NextGuarantee returns the next step toward enforcing the cluster's choice of synchronous standbys.
func NextGuarantee(v GuaranteeView) GuaranteeStep { return plan.NextGuarantee(v) }

// Compare looks for a standby that has WAL beyond own, the WAL of the last primary.
func Compare(s *cluster.State, own *cluster.WALExtent, reports cluster.Reports, probes map[string]cluster.Observation) cluster.Comparison {
	return plan.Compare(s, own, reports, probes)
}
