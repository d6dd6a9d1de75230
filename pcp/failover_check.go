package pcp

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

// FailoverCheck says what would happen if the primary failed now.
type FailoverCheck struct {
	Answer string `json:"answer"` // yes, partly, no, unknown or external
	// To is the server that would take over. It is set for the answers yes and partly, like the next two fields.
	To             string     `json:"to"`
	MayLoseCommits bool       `json:"may_lose_commits"`
	Checked        *time.Time `json:"checked"` // the last check of To
	Text           string     `json:"text"`    // the answer and its reason, as a sentence without Checked
	// LastSuccess is when the last recorded failover or switchover succeeded.
	LastSuccess *time.Time `json:"last_success"`
}

// failoverCheck returns nil for a cluster without servers.
func failoverCheck(s diagnosis.Snapshot) *FailoverCheck {
	if s.NoBackends {
		return nil
	}
	o := diagnosis.FailoverOutlook(s)
	check := &FailoverCheck{Answer: string(o.Answer), To: o.To, MayLoseCommits: o.MayLoseCommits, Text: o.Text}
	if !o.Checked.IsZero() {
		check.Checked = &o.Checked
	}
	if !o.Proven.IsZero() {
		check.LastSuccess = &o.Proven
	}
	return check
}
