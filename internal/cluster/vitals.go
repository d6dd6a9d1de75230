package cluster

import "time"

// Vitals holds the results of a backend's health checks that sessions need when a server fails. Unlike an Observation,
// they derive from a series of probes, and no member reports them to the leader.
type Vitals struct {
	// CrashWarning is when the server last ended the probes' session with SQLSTATE 57P02, because another of its
	// processes had crashed.
	CrashWarning time.Time
	// Recovered is when a probe last found that the server accepts sessions again after a crash.
	Recovered time.Time
	// StoppingSince is when a probe found the server in a smart shutdown. It is zero if the server is in none.
	StoppingSince time.Time

	// Replayed is the position of a ready standby, and is zero for other servers. Its Round stays valid without a primary.
	Replayed Replayed
}
