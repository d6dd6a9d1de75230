package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/public"
)

// notReady finds the confirmed defects that would make the next failover, switchover, rejoin or restart fail. The agent
// reports the others as cluster.ProblemUnprepared. The defects of a server that have the same remedy share one finding.
func notReady(s *Snapshot) (all []Finding) {
	if s.CutOff || s.State.Restore != nil {
		return nil
	}
	for _, b := range s.State.Backends {
		defects := slices.DeleteFunc(slices.Clone(s.Reports.Defects(s.State, b.Name)), func(d cluster.Defect) bool { return s.State.Endangers(b.Name, d) == 0 })
		for len(defects) > 0 {
			first, more := defects[0], 0
			lost := s.State.Endangers(b.Name, first)
			defects = slices.DeleteFunc(defects[1:], func(d cluster.Defect) bool {
				same := d.Advice == first.Advice && d.Peer != "" && first.Peer != ""
				if same {
					more++
				}
				return same
			})
			if more > 0 {
				first.Text += fmt.Sprintf(" (and likewise for %d more)", more)
			}
			f := found(Finding{Kind: "not_ready", Backend: b.Name, Since: first.Since}, describeAbilities(lost)+": "+first.String())
			f.Public = found(f, describeAbilities(lost)+" "+public.Hidden).Text
			all = append(all, f)
		}
	}
	return all
}

func describeAbilities(a cluster.Ability) string {
	var texts []string
	for i, text := range []string{"restart", "become the primary", "follow another server"} {
		if a&(1<<i) != 0 {
			texts = append(texts, text)
		}
	}
	if len(texts) == 3 {
		return texts[0] + ", " + texts[1] + " or " + texts[2]
	}
	return strings.Join(texts, " or ")
}
