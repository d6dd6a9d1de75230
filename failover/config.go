package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Mode says who gives the backends their roles.
type Mode string

// The modes.
const (
	ModeManaged  Mode = "managed"  // pgproxy; where no backend has an agent, as external
	ModeExternal Mode = "external" // another tool; pgproxy follows
	ModeOff      Mode = "off"      // nobody: the primary found first stays the only one
)

// Synchronous says whether pgproxy has commits wait for standbys.
type Synchronous string

// The values of failover.synchronous.
const (
	SynchronousOff    Synchronous = "off"    // synchronous_standby_names is the operator's
	SynchronousOn     Synchronous = "on"     // while there is a standby
	SynchronousStrict Synchronous = "strict" // also while there is none
)

// SynchronousMethod is failover.synchronous_method.
type SynchronousMethod string

// The methods.
const (
	MethodFirst SynchronousMethod = "first" // as many standbys as have to confirm; the others are spares
	MethodAny   SynchronousMethod = "any"   // all, of which any may confirm
)

// Config is the section `failover` of the configuration.
type Config struct {
	Mode        Mode          `yaml:"mode"`
	FenceAfter  time.Duration `yaml:"fence_after"`  // without a quorum an agent makes its primary a standby after this
	RestartWait time.Duration `yaml:"restart_wait"` // for a primary that was stopped cleanly to come back
	StartWait   time.Duration `yaml:"start_wait"`   // for servers that are starting up, and for a lost primary whose standbys are far behind
	PromoteWait time.Duration `yaml:"promote_wait"` // for a promotion, before another candidate is tried
	StopWait    time.Duration `yaml:"stop_wait"`    // for the old primary of a switchover to stop, before it is started again
	DiskWait    time.Duration `yaml:"disk_wait"`    // how long the primary may be unable to write before it is replaced
	HungAfter   time.Duration `yaml:"hung_after"`   // without an answer of a server whose processes do nothing; then it is lost
	SlotKeep    int64         `yaml:"slot_keep"`    // bytes of log that are kept for a server that does not stream; 0: no bound

	Synchronous         Synchronous       `yaml:"synchronous"`
	SynchronousMethod   SynchronousMethod `yaml:"synchronous_method"`
	SynchronousStandbys int               `yaml:"synchronous_standbys"` // that have to confirm a commit
}

// Rule returns what the file says of synchronous replication; nil: that is the operator's.
func (c Config) Rule() *cluster.SyncRule {
	if c.Synchronous == SynchronousOff || c.Synchronous == "" || c.Mode != ModeManaged {
		return nil
	}
	rule := &cluster.SyncRule{Strict: c.Synchronous == SynchronousStrict, Method: cluster.SyncFirst, Standbys: c.SynchronousStandbys}
	if c.SynchronousMethod == MethodAny {
		rule.Method = cluster.SyncAny
	}
	return rule
}

// Default returns the values that hold where the file is silent.
func Default() Config {
	return Config{
		Mode:        ModeManaged,
		FenceAfter:  10 * time.Second,
		RestartWait: 5 * time.Second,
		StartWait:   time.Minute,
		PromoteWait: 30 * time.Second,
		StopWait:    10 * time.Second,
		DiskWait:    10 * time.Second,
		HungAfter:   3 * time.Second,
		SlotKeep:    16 << 30,

		Synchronous: SynchronousOff, SynchronousMethod: MethodFirst, SynchronousStandbys: 1,
	}
}
