package pcp

import (
	"cmp"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Health combines the responding member's health checks of one backend with the report of that backend's
// agent.
type Health struct {
	Name     string  `json:"name"`
	Address  string  `json:"address"`
	Status   string  `json:"status"` // backend's status, as in Node.Status
	Alive    bool    `json:"alive"`  // the server responded to the last probe, even if with an error
	Ready    bool    `json:"ready"`  // the last probe succeeded completely
	Error    string  `json:"error"`  // error of the last probe, or the server's reason for refusing the monitor role
	Role     string  `json:"role"`   // role that the server itself reports
	Timeline *uint32 `json:"timeline"`
	LSN      *string `json:"lsn"`
	// Warning explains why query results on this server could differ from the primary's. Such a server
	// receives no reads, or none that may use what differs on its host.
	Warning  string     `json:"warning"`
	Failures int        `json:"failures"` // consecutive probes without a response
	At       *time.Time `json:"at"`       // end of the last probe; null before the first one
	Took     *float64   `json:"took"`     // duration of the last probe in seconds
	Checks   Checks     `json:"checks"`
	Agent    *Agent     `json:"agent"` // null if the backend has no agent or the agent does not report
}

// Checks holds one member's health check statistics for one backend. A check consists of a probe and its
// retries. Durations are in seconds.
type Checks struct {
	Total           uint64     `json:"total"`
	Success         uint64     `json:"success"`
	Fail            uint64     `json:"fail"`
	Skip            uint64     `json:"skip"` // checks that could not run because of an error in pgproxy itself
	Retry           uint64     `json:"retry"`
	MaxRetry        uint64     `json:"max_retry,omitempty"` // highest number of retries in one check
	MaxDuration     float64    `json:"max_duration"`
	MinDuration     float64    `json:"min_duration"`
	AverageDuration float64    `json:"average_duration"`
	LastSuccess     *time.Time `json:"last_success"`
	LastFail        *time.Time `json:"last_fail"`
	LastSkip        *time.Time `json:"last_skip,omitempty"`
}

// Agent is the report of the agent that manages a backend's server.
type Agent struct {
	Member   string   `json:"member"`
	Server   string   `json:"server"` // server state: missing, stopped, starting, primary, standby, hung or busy
	Timeline *uint32  `json:"timeline"`
	Task     string   `json:"task"`     // task that the agent is running; empty if idle
	Progress *float64 `json:"progress"` // progress of Task, from 0 to 1
	Detail   string   `json:"detail"`
	Trouble  string   `json:"trouble"`   // why the last task failed, or why the agent refuses to run one
	DiskSlow bool     `json:"disk_slow"` // a small test write to the disk has timed out

	RebuildCommand bool `json:"rebuild_command,omitempty"` // the host has agent.rebuild_command
}

// healthOf combines the probe results and the agent's report for one backend.
func healthOf(n Node, o cluster.Observation, checks Checks, local *cluster.Local, member string) Health {
	h := Health{
		Name: n.Name, Address: n.Address, Status: n.Status, Role: cluster.RoleUnknown.String(), Checks: checks,
	}
	if o.Address == n.Address && !o.At.IsZero() {
		h.Alive, h.Ready, h.Failures, h.Warning = o.Alive, o.Ready, o.Failures, cmp.Or(o.Incompatible, o.Exclusion())
		at, took := o.At.UTC(), o.ProbeDuration.Seconds()
		h.At, h.Took, h.Error = &at, &took, o.Failure()
		if o.Ready {
			h.Role = o.Role.String()
			h.Timeline = timelineOrNil(o.Timeline)
			lsn := o.LSN.String()
			h.LSN = &lsn
		}
	}
	if local != nil {
		h.Agent = &Agent{
			Member: member, Server: local.Server.String(), Timeline: timelineOrNil(local.Timeline), Task: local.Task,
			Detail: local.Detail, Trouble: local.AnyTrouble(), DiskSlow: local.DiskSlow, RebuildCommand: local.RebuildCommand,
		}
		if local.Task != "" {
			h.Agent.Progress = &local.Progress
		}
	}
	return h
}

// timelineOrNil returns a pointer to timeline, or nil if it is 0, which means unknown.
func timelineOrNil(timeline uint32) *uint32 {
	if timeline == 0 {
		return nil
	}
	return &timeline
}
