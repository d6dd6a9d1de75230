package diagnosis

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// notReady finds the confirmed defects that would make the next failover, switchover, rejoin or restart fail. The agent
// reports the others as cluster.ProblemUnprepared. The defects of a server that have the same remedy share one finding.
func notReady(s *Snapshot) (all []Finding) {
	if s.CutOff || s.State.Restore != nil {
		return nil
	}
	for _, b := range s.State.Backends {
		defects := s.Reports.Dangers(s.State, b.Name)
		for len(defects) > 0 {
			first, more := defects[0], 0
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
			f := found(Finding{Kind: "not_ready", Backend: b.Name, Since: first.Since}, s.State.DescribeDanger(b.Name, first))
			f.Public = found(f, s.State.Endangers(b.Name, first).String()+" "+public.Hidden).Text
			all = append(all, f)
		}
	}
	return all
}
