package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/patroni"
)

// Mode is the value of failover.mode. It determines who promotes servers.
type Mode string

// The modes.
const (
	ModeManaged  Mode = "managed"  // pgproxy promotes servers; same as ModeExternal if no backend has an agent
	ModeExternal Mode = "external" // another tool promotes servers, and pgproxy follows
	ModePatroni  Mode = "patroni"  // Patroni promotes servers, and pgproxy asks it which one is the leader
	ModeOff      Mode = "off"      // the first primary that pgproxy finds remains the only primary
)

// Synchronous determines whether pgproxy manages synchronous replication.
type Synchronous string

// The values of failover.synchronous.
const (
	// SynchronousAuto acts as SynchronousOn once a standby has caught up. It acts as SynchronousOff where
	// cluster.State.AutoSyncApplies is false, and for a primary with its own synchronous_standby_names.
	SynchronousAuto   Synchronous = "auto"
	SynchronousOff    Synchronous = "off"    // the operator manages synchronous_standby_names
	SynchronousOn     Synchronous = "on"     // commits wait for a standby as long as one is available
	SynchronousStrict Synchronous = "strict" // commits wait even if no standby is available
)

// Required reports whether the operator has asked for synchronous replication. Whatever prevents it is then a fault.
func (s Synchronous) Required() bool { return s == SynchronousOn || s == SynchronousStrict }

// SynchronousMethod is the value of failover.synchronous_method. The zero value stands for MethodAny with
// SynchronousAuto, and otherwise for MethodFirst.
type SynchronousMethod string

// The values of failover.synchronous_method.
const (
	// MethodFirst lists only as many standbys in synchronous_standby_names as must confirm a commit. The
	// other standbys are spares.
	MethodFirst SynchronousMethod = "first"
	// MethodAny lets the fastest of the listed standbys confirm a commit. SynchronousAuto lists one more than must
	// confirm, and the other values list all.
	MethodAny SynchronousMethod = "any"
)

// SynchronousSite is the value of failover.synchronous_site.
type SynchronousSite string

// The values of failover.synchronous_site.
const (
	SiteAny   SynchronousSite = "any"
	SiteOther SynchronousSite = "other" // only standbys outside the primary's site confirm commits
)

// LossLimit is the value of failover.max_loss. The zero value sets no limit, and is written as "unlimited".
type LossLimit time.Duration

// String returns the limit as it is written in the configuration.
func (l LossLimit) String() string { return cluster.DescribeMaxLoss(time.Duration(l)) }

// Config is the failover section of the configuration file.
type Config struct {
	Mode    Mode            `yaml:"mode"`
	Patroni *patroni.Config `yaml:"patroni"` // required by ModePatroni
	// Tolerance is how long a host or the network may be silent without any consequence for the primary's clients.
	Tolerance time.Duration `yaml:"tolerance"`
	// MaxLoss is the longest span of commits that a failover, a rewind or a rebuild gives up without an operator.
	MaxLoss LossLimit `yaml:"max_loss"`
	// FenceAfter is how long a member may be without a majority before its agent fences the local primary,
	// that is, restarts it as a standby. A primary on a DRBD disk is not fenced.
	FenceAfter  time.Duration `yaml:"fence_after"`
	RestartWait time.Duration `yaml:"restart_wait"` // time to wait for a primary that was shut down cleanly to restart
	// StartWait is how long to wait for a server that is starting. It also limits how long a failover waits
	// for a lost primary to return if its standbys are far behind.
	StartWait   time.Duration `yaml:"start_wait"`
	PromoteWait time.Duration `yaml:"promote_wait"` // time without progress of a promotion before trying another candidate
	// StopWait is how long the shutdown in a switchover may make no progress. After that time the switchover
	// fails and the old primary is restarted, or a failover follows if that server cannot write its files.
	StopWait time.Duration `yaml:"stop_wait"`
	DiskWait time.Duration `yaml:"disk_wait"` // how long the primary may be unable to write before it is replaced
	// HungAfter is how long a server may fail to respond, while its processes are doing no work, before it
	// counts as hung and may be replaced.
	HungAfter time.Duration `yaml:"hung_after"`
	SlotKeep  int64         `yaml:"slot_keep"` // bytes of WAL to retain for a server that is not streaming; 0 for no limit

	Synchronous         Synchronous       `yaml:"synchronous"`
	SynchronousMethod   SynchronousMethod `yaml:"synchronous_method"`
	SynchronousStandbys int               `yaml:"synchronous_standbys"` // number of standbys that must confirm a commit
	SynchronousSite     SynchronousSite   `yaml:"synchronous_site"`

	LogicalSlots cluster.SlotMode `yaml:"logical_slots"`

	// RestartAfterUpdate allows the automatic restart of this host's server after its program has been replaced.
	RestartAfterUpdate bool `yaml:"restart_after_update"`
}

// Rule returns the settings for synchronous replication, or nil if pgproxy never manages it.
func (c Config) Rule() *cluster.SyncRule {
	if c.Synchronous == SynchronousOff || c.Synchronous == "" || c.Mode != ModeManaged {
		return nil
	}
	rule := &cluster.SyncRule{Strict: c.Synchronous == SynchronousStrict, Method: cluster.SyncFirst, Standbys: c.SynchronousStandbys}
	rule.OtherSite, rule.Auto = c.SynchronousSite == SiteOther, c.Synchronous == SynchronousAuto
	if c.SynchronousMethod == MethodAny || c.SynchronousMethod == "" && rule.Auto {
		rule.Method = cluster.SyncAny
	}
	return rule
}

// AutoSynchronous reports whether Rule returns the rule of SynchronousAuto.
func (c Config) AutoSynchronous() bool {
	return c.Synchronous == SynchronousAuto && c.Mode == ModeManaged
}

// ConfirmsAtAnySite reports whether standbys at the primary's site may confirm commits by themselves.
func (c Config) ConfirmsAtAnySite() bool { return c.Rule() != nil && c.SynchronousSite != SiteOther }

// Default returns the default configuration.
func Default() Config {
	return Config{
		Mode:        ModeManaged,
		Tolerance:   timing.DefaultTolerance,
		MaxLoss:     LossLimit(time.Minute),
		FenceAfter:  10 * time.Second,
		RestartWait: 5 * time.Second,
		StartWait:   time.Minute,
		PromoteWait: 30 * time.Second,
		StopWait:    10 * time.Second,
		DiskWait:    timing.DefaultDiskWait,
		HungAfter:   3 * time.Second,
		SlotKeep:    16 << 30,

		Synchronous: SynchronousAuto, SynchronousStandbys: 1, SynchronousSite: SiteAny,
		RestartAfterUpdate: true,
	}
}
