package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// RestartCheck describes what a restart would change on a running server.
type RestartCheck struct {
	Started string   `json:"started"`           // start time of the postmaster; only compared for equality
	Pending []string `json:"pending,omitempty"` // names of the settings that a restart would change
	// Limits are the settings that must be at least as high on a standby as on its primary. Their order is
	// the same on all servers.
	Limits []Limit `json:"limits"`
	// Overrides is true if the agent can start a standby with higher limits than its files have.
	Overrides bool `json:"overrides,omitempty"`
}

// Limit holds the values of a setting such as max_connections on one server.
type Limit struct {
	Name       string `json:"name"`
	Running    uint64 `json:"running"`
	Configured uint64 `json:"configured"` // value after a restart
	Replayed   uint64 `json:"replayed"`   // the primary's value as of the WAL that a standby has replayed
}

// SettingsProblems returns a note for each standby that runs with other settings than the primary.
func (all Reports) SettingsProblems(s *State) (found []Problem) {
	settings := func(b *Backend) map[string]string {
		if b == nil || b.Status != StatusUp || all[b.Agent].Local == nil || all[b.Agent].Local.Backend != b.Name {
			return nil
		}
		return all[b.Agent].Local.Settings
	}
	primary := settings(s.UpPrimary())
	for i := range s.Backends {
		b := &s.Backends[i]
		own := settings(b)
		if own == nil || primary == nil || maps.Equal(own, primary) {
			continue
		}
		both := maps.Clone(own)
		maps.Copy(both, primary)
		var differ []string
		for _, name := range slices.Sorted(maps.Keys(both)) {
			if own[name] != primary[name] {
				differ = append(differ, fmt.Sprintf("%s is %s, but %s on %s", name, cmp.Or(own[name], "the default"), cmp.Or(primary[name], "the default"), s.Primary))
			}
		}
		found = append(found, Problem{Kind: ProblemSettingsDiffer, Backend: b.Name, Detail: strings.Join(differ, "; "), Since: b.Since})
	}
	return found
}

// KeyProblems returns a problem for each reachable member whose value of one of Report.Keys is not the most common
// one. In a tie, the members on both sides have the problem.
func (all Reports) KeyProblems(now time.Time) (found []Problem) {
	members := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(m string) bool { return now.Sub(all[m].At) >= staleReport })
	having := func(key, value string) []string {
		return slices.DeleteFunc(slices.Clone(members), func(m string) bool { return all[m].Keys[key] != value })
	}
	for _, member := range members {
		var differ []string
		for key, own := range all[member].Keys {
			for _, other := range members {
				if value := all[other].Keys[key]; value != "" && value != own && len(having(key, value)) >= len(having(key, own)) {
					differ = append(differ, fmt.Sprintf("%s is %s on %s, but %s on %s", key, own, member, value, strings.Join(having(key, value), ", ")))
					break
				}
			}
		}
		if slices.Sort(differ); len(differ) > 0 {
			found = append(found, Problem{Kind: ProblemKeysDiffer, Member: member, Detail: strings.Join(differ, "; "), Since: now})
		}
	}
	return found
}
