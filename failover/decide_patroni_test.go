package failover

import (
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// parsePatroni parses the words after "patroni" in a report: leader=NAME, members=NAME+NAME, paused, standby and
// starting. A member's name can end with ! for the tag noloadbalance.
func parsePatroni(t *testing.T, d *datadriven.TestData, words []string) *cluster.PatroniReport {
	r := new(cluster.PatroniReport)
	for _, word := range words {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "leader":
			r.Leader = value
		case "paused":
			r.Paused = true
		case "standby":
			r.Standby = true
		case "starting":
			r.Starting = true
		case "members":
			for name := range strings.SplitSeq(value, "+") {
				name, tagged := strings.CutSuffix(name, "!")
				r.Members = append(r.Members, cluster.PatroniMember{Name: name, Address: name + ":5432", NoLoadBalance: tagged})
			}
		default:
			d.Fatalf(t, "unknown word %q", word)
		}
	}
	return r
}
