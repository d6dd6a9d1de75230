package cluster

// RestartCheck describes what a restart would change on a running server.
type RestartCheck struct {
	Started string   `json:"started"`           // start time of the postmaster; only compared for equality
	Pending []string `json:"pending,omitempty"` // names of the settings that a restart would change
	// Limits are the settings that must be at least as high on a standby as on its primary. Their order is
	// the same on all servers.
	Limits []Limit `json:"limits"`
	// Overrides is true if the agent can start a standby with higher limits than its files have.
	Overrides bool `json:"overrides,omitempty"`
	// Files holds the settings that need a restart, as the configuration files spell them.
	Files Values `json:"files,omitzero"`
	// Rejected lists the shared settings that the agent has undone.
	Rejected []Rejection `json:"rejected,omitempty"`
}

// Limit holds the values of a setting such as max_connections on one server.
type Limit struct {
	Name       string `json:"name"`
	Running    uint64 `json:"running"`
	Configured uint64 `json:"configured"` // value after a restart
	Replayed   uint64 `json:"replayed"`   // the primary's value as of the WAL that a standby has replayed
}
