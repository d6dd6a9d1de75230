package diagnosis

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// outdatedServers finds the servers that run a replaced program or replaced libraries.
func outdatedServers(s *Snapshot) (all []Finding) {
	for i := range s.State.Backends {
		b := &s.State.Backends[i]
		switch l := s.agent(b); {
		case l == nil || b.Status == cluster.StatusDetached:
		case l.Update != nil:
			all = append(all, s.outdatedProgram(b, l))
		case len(l.OldLibraries) > 0:
			all = append(all, found(Finding{Kind: "libraries_outdated", Backend: b.Name}, strings.Join(l.OldLibraries, ", ")+"; when convenient, "+s.restartAdvice(b)))
		}
	}
	return all
}

// outdatedProgram says whether pgproxy is going to restart the server, and otherwise what the operator can do.
func (s *Snapshot) outdatedProgram(b *cluster.Backend, l *cluster.Local) Finding {
	f, plan := Finding{Kind: "server_outdated", Backend: b.Name, Since: s.Now.Add(-l.Update.For)}, s.Reports.PlanUpdate(s.State, s.Now)
	if !slices.Contains(s.Reports.Outdated(s.State), l) && s.State.Operation == nil && !s.State.Restarting(b.Name) {
		plan.Obstacle = cmp.Or(plan.Obstacle, "the server is out of service")
	}
	switch {
	case !s.Managed:
		return found(f, s.restartAdvice(b))
	case plan.Obstacle == "":
		return found(f, "pgproxy is restarting the updated servers in turn")
	}
	waits, advice := "the automatic restart waits, because "+plan.Obstacle, "; to proceed by hand, "+s.restartAdvice(b)
	if f = found(f, waits+advice); plan.Detail != "" {
		f.Text = found(f, waits+" ("+plan.Detail+")"+advice).Text
	}
	return f
}

// restartAdvice says how an operator restarts the server b.
func (s *Snapshot) restartAdvice(b *cluster.Backend) string {
	switch {
	case s.State.OnDisk(b.Name):
		return "update the other host and run pgproxy promote " + s.State.Disk.Other(b.Name)
	case !s.Managed || s.State.OnDisk(s.State.LastPrimary()):
		return "restart the server"
	}
	return "run pgproxy restart"
}
