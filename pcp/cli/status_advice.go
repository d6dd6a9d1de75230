package cli

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/pcp"
)

const lookUpReason = `look up the reason under "No primary" in troubleshooting.md`

// Advice returns the operator's next step while clients cannot write or commits wait. Otherwise it returns "".
// It also returns "" for a member without a majority, whose headline has the next step.
//
// It names a command only if that command is right whatever the cause, and never one that overrides a safety rule.
func (s clusterStatus) Advice() string {
	w := s.Watchdog
	notReplaced := slices.ContainsFunc(w.Problems, func(p pcp.Problem) bool { return p.Kind == "not_replaced" })
	stuck := notReplaced || s.problem("operation_late") != nil
	// A failover would rebuild a restored primary, whose data the operator may want to keep.
	quarantined := slices.ContainsFunc(s.Nodes, func(n pcp.Node) bool { return n.Status == "quarantine" })
	noPrimary := (s.Primary == "" || s.primaryDown()) && !s.standbyCluster()
	failing := slices.IndexFunc(s.Trouble, func(p statusProblem) bool { return p.repeated })
	switch unadopted := s.problem("not_adopted"); {
	case s.CutOff != nil || w.NoBackends:
	case s.problem("restore") != nil:
		return "complete or cancel the restore on the host of " + s.problem("restore").Node + "; see pgproxy restore --help"
	case unadopted != nil:
		return "if " + unadopted.Node + " has the current data, " + s.run("adopt "+unadopted.Node)
	case s.problem("crash_recovery") != nil:
		return `wait until the crash recovery has ended, or see "Crash recovery" in busy-servers.md`
	case w.Operation != nil && failing >= 0 && (noPrimary || w.Outage != nil):
		return "remove the cause of the error on " + s.Trouble[failing].Node + ", whose agent keeps trying"
	case w.Operation != nil && !stuck && (noPrimary || w.Outage != nil):
		return "wait until the " + w.Operation.Kind + " has ended"
	case noPrimary && w.Patroni:
		return "run patronictl list"
	case noPrimary && !w.Failover && !w.External && w.Operation == nil && !quarantined:
		return "start the primary, or " + s.run("failover on")
	case noPrimary:
		return lookUpReason
	case w.Paused != nil:
		return "when the maintenance is over, " + s.run("resume")
	case s.commitsWait():
		return `bring a standby back, or see "Commits wait" in troubleshooting.md`
	case notReplaced: // the primary runs, but cannot serve writes
		return lookUpReason
	case w.Outage != nil:
		return `look up the cause under "Writes fail" in troubleshooting.md`
	}
	return ""
}

// problem returns the first problem of a kind, or nil if there is none.
func (s clusterStatus) problem(kind string) *statusProblem {
	if i := slices.IndexFunc(s.Trouble, func(p statusProblem) bool { return p.Kind == kind }); i >= 0 {
		return &s.Trouble[i]
	}
	return nil
}

// run returns the instruction to run a command of pgproxy for this cluster.
func (s clusterStatus) run(command string) string {
	if s.cluster != "" {
		command += " --cluster " + s.cluster
	}
	return "run pgproxy " + command
}

// fact returns the problem's line without the evidence and the advice, which begin at the first colon or semicolon
// outside parentheses.
func (t statusProblem) fact() string {
	depth := 0
	for i, r := range t.Reason {
		switch {
		case r == '(':
			depth++
		case r == ')':
			depth--
		case depth == 0 && (r == ':' || r == ';') && strings.HasPrefix(t.Reason[i+1:], " "):
			t.Reason = t.Reason[:i]
			return t.String()
		}
	}
	return t.String()
}
