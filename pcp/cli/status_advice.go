package cli

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/pcp"
)

// Advice returns the operator's next step while clients cannot write or commits wait. Otherwise it returns "".
// It also returns "" for a member without a majority, whose headline has the next step.
//
// If the operator has a choice, the option that loses nothing comes first. A command is always at the end, where the status
// page finds it.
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
		return `wait until the crash recovery has ended, or see "Crash recovery" in failover-details.md`
	case w.Operation != nil && failing >= 0 && (noPrimary || w.Outage != nil):
		return "remove the cause of the error on " + s.Trouble[failing].Node + ", whose agent keeps trying"
	case w.Operation != nil && !stuck && (noPrimary || w.Outage != nil):
		return "wait until the " + w.Operation.Kind + " has ended"
	case noPrimary && w.Patroni:
		return "run patronictl list"
	case noPrimary && !w.Failover && !w.External && w.Operation == nil && !quarantined:
		return "start the primary, or " + s.run("failover on")
	case noPrimary && w.External:
		return "start the primary, or promote a standby with the tool that manages the servers"
	case noPrimary:
		return s.adviseOnPrimary()
	case w.Paused != nil:
		return "when the maintenance is over, " + s.run("resume")
	case s.commitsWait():
		return `bring a standby back, or see "Commits wait" in troubleshooting.md`
	case notReplaced: // the primary runs, but cannot serve writes
		return s.adviseOnPrimary()
	case w.Outage != nil:
		return s.adviseOnOutage()
	}
	return ""
}

// primaryChoices maps the reasons why a primary is not replaced to the operator's choices, as "No primary" in
// troubleshooting.md does. The first match counts. It matches texts, because the leader stores most reasons without a code.
// PRIMARY stands for the server that is not replaced.
var primaryChoices = []struct{ reason, advice, command string }{
	{`may have damaged the standbys`, "save the missing rows from a standby, and then", "adopt PRIMARY"},
	{`it has just taken over from|two failovers have just been given up`, "remove the cause that pgproxy events shows, or choose a standby and", "promote NODE"},
	{`no standby has the new major version yet`, `start PRIMARY, or if its host is destroyed, see "Returning to the old version" in upgrades.md`, ""},
	{`it has lost WAL, so it stays stopped.*pgproxy promote (\S+) --accept-loss`, "start the standbys, or give up the commits that ${1} lacks:", "promote ${1} --accept-loss"},
	{`has failover_priority 0.*pgproxy promote (\S+) --accept-loss`, "bring PRIMARY back, or use ${1} despite its priority:", "promote ${1} --accept-loss"},
	{`acknowledged commits may exist only on ([^\s,;]+)[,;].*pgproxy promote (\S+) --accept-loss`, "bring PRIMARY or ${1} back, or give up the commits that ${2} lacks:", "promote ${2} --accept-loss"},
	{`pgproxy promote (\S+) --accept-loss`, "bring PRIMARY back, or give up the commits that ${1} lacks:", "promote ${1} --accept-loss"},
	{`(\S+) had more WAL than`, "bring PRIMARY or ${1} back, or give up the commits that only they have:", "detach ${1}"},
	{`no standby on the cluster's timeline history is reachable`, "bring PRIMARY back, or start a standby and its pgproxy", ""},
	{`(\S+) was chosen by an operator`, "start ${1} and its pgproxy, or repeat the command for another standby", ""},
	{`is fetching WAL from|is still replaying WAL|is still sending its last WAL|is being started`, "wait, because a server is about to become the primary", ""},
	{`to come back|to come up|about to start it`, "bring PRIMARY back, or wait for the failover", ""},
	{`cannot write either|is known to accept logins`, "repair PRIMARY or a standby", ""},
}

// adviseOnPrimary returns the choice that the operator has while the primary is not replaced.
func (s clusterStatus) adviseOnPrimary() string {
	for _, p := range s.Watchdog.Problems {
		if p.Kind != "not_replaced" {
			continue
		}
		for _, choice := range primaryChoices {
			reason := regexp.MustCompile(choice.reason)
			if match := reason.FindStringSubmatchIndex(p.Text); match != nil {
				template := choice.advice
				if choice.command != "" {
					template += " " + s.run(choice.command)
				}
				return string(reason.ExpandString(nil, strings.ReplaceAll(template, "PRIMARY", p.Node), p.Text, match))
			}
		}
	}
	return `bring the primary back, or see "No primary" in troubleshooting.md`
}

// adviseOnOutage returns the choice that the operator has while writes fail on a primary that is up.
func (s clusterStatus) adviseOnOutage() string {
	standby := "NODE"
	if c := s.FailoverCheck; c != nil && c.To != "" {
		standby = c.To
	}
	switch cause.Code(s.Watchdog.Outage.Code) {
	case cause.PrimaryCannotWrite:
		return "free space on " + s.Primary + " or repair its disk, or " + s.run("promote "+standby)
	case cause.PrimarySilent:
		return "find out why " + s.Primary + " does not respond, or " + s.run("promote "+standby)
	case cause.AddressUnavailable:
		return "check the interface and the firewall of the virtual IP's holder, or " + s.run("vip move ADDRESS MEMBER")
	case cause.ReadOnly:
		return "turn default_transaction_read_only off on " + s.Primary + ", and reload PostgreSQL"
	case cause.CertificateRejected:
		return "install a valid certificate on " + s.Primary + ", and reload PostgreSQL"
	default:
		return `look up the cause under "Writes fail" in troubleshooting.md`
	}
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
