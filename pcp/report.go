package pcp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reportVerb is the forwarded request for Deps.BugReport.
const reportVerb = "bug-report"

// BugReport is what the members contribute to pgproxy report. It has no secret and no statement.
type BugReport struct {
	Members map[string]MemberReport `json:"members"`
	Absent  map[string]string       `json:"absent"` // the reason for each missing member
	// Settings has a line for each shared PostgreSQL setting.
	Settings string `json:"settings"`
}

// MemberReport is one member's part of a BugReport.
type MemberReport struct {
	Versions      string `json:"versions"`
	Configuration string `json:"configuration"` // the values in effect that are not the default
	Log           string `json:"log"`
	// ServerLog has the lines on starts, promotions and crashes from the log of the member's server, if it has an agent.
	ServerLog string `json:"server_log,omitempty"`
}

// bugReport responds with the parts of all members, including witnesses. It needs no leader.
func (s *Server) bugReport(ctx context.Context, r *request) error {
	d := &s.deps
	members := []string{d.Member}
	for _, m := range d.Watchdog().Members {
		if m.Name != d.Member {
			members = append(members, m.Name)
		}
	}
	report := BugReport{Members: make(map[string]MemberReport), Absent: make(map[string]string), Settings: d.harmlessSettings()}
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, member := range members {
		asked.Go(func() {
			part, err := askAgent(ctx, d, member, reportVerb, d.BugReport, reportTimeout)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				report.Absent[member] = oneLine(err.Error())
			} else {
				report.Members[member] = part
			}
		})
	}
	asked.Wait()
	return r.out.value(report)
}

// harmlessSettings returns BugReport.Settings.
func (d *Deps) harmlessSettings() string {
	if d.Shared == nil {
		return ""
	}
	_, values := d.Shared.Current().Current()
	var text strings.Builder
	for _, key := range slices.Sorted(maps.Keys(values)) {
		value := values[key]
		if !harmlessSetting.MatchString(value) {
			value = "(hidden)"
		}
		if strings.HasPrefix(key, cluster.PostgresPrefix) {
			fmt.Fprintf(&text, "%s: %s\n", key, value)
		}
	}
	return text.String()
}

// BugReport returns the members' parts of a bug report, also if the member has lost its majority.
func (c *Client) BugReport(ctx context.Context) (report BugReport, err error) {
	err = c.get(ctx, "report", &report)
	if _, cutOff := errors.AsType[*CutOff](err); cutOff {
		return report, nil
	}
	return report, err
}
