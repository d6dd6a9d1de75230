package diagnosis

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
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
	f, plan := Finding{Kind: "server_outdated", Backend: b.Name, Since: s.Now.Add(-l.Update.For)}, s.view().PlanUpdate()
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

func (s *Snapshot) view() planned.View {
	return planned.View{Now: s.Now, State: s.State, Reports: s.Reports, Observed: s.Observations}
}

// unfinishedRestart notes an operator's run of pgproxy restart, and says whether its command is still running.
func unfinishedRestart(s *Snapshot) []Finding {
	v, r := s.view(), s.State.Restart
	if !v.RestartUnfinished() {
		return nil
	}
	text := "was interrupted; run it again to continue, or run pgproxy restart --cancel"
	if running := v.RunningRestart(); running != "" {
		text = running
	} else if s.Reports == nil { // The owner is unknown.
		text = "is unfinished"
	}
	if len(r.Due) > 0 {
		text += " (not yet restarted: " + strings.Join(r.Due, ", ") + ")"
	}
	return []Finding{found(Finding{Kind: "restart_unfinished", Since: r.Since}, text)}
}

// primaryInUnit notes a primary that the package would stop during an update.
func primaryInUnit(s *Snapshot) []Finding {
	b := s.State.UpPrimary()
	if b == nil || s.Reports[b.Agent].ServerUnit == "" {
		return nil
	}
	return []Finding{found(Finding{Kind: "server_in_unit", Backend: b.Name}, s.Reports[b.Agent].ServerUnit+"; when convenient, run pgproxy restart "+b.Name)}
}
