package packages

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
)

const (
	// namedWithin is the time in which status must name an act: 75 s with the usual minute between two checks.
	namedWithin = 75*time.Second - time.Minute + checkInterval
	// housekeeping is the interval of the agent's other checks, which the test cannot shorten.
	housekeeping = 5 * time.Second
)

// play runs a round, and leaves a healthy cluster.
func (s *stage) play(r round) {
	began := time.Now()
	s.round, s.asked = r, s.names()[r.pick%len(s.hosts)]
	host := s.primary
	if !r.primary {
		host = s.standbys()[r.pick%len(s.standbys())]
	}
	outcome := "raised nothing, and the trial has succeeded"
	if r.harmless() {
		s.playHarmless(r.acts, host)
	} else {
		outcome = s.playHarmful(r.acts[0], host)
	}
	s.awaitHealthy("the cluster is healthy after " + r.String())
	s.t.Logf("%s on %s (%v): %s", r, host, time.Since(began).Round(100*time.Millisecond), outcome)
}

func (s *stage) playHarmless(all []act, host string) {
	w := startWriter(s.t, s.client)
	before, err := s.hosts[s.asked].status()
	if err != nil {
		s.t.Fatal(err)
	}
	undo := map[bool][]func(){} // by act.brief
	allowed := slices.Clone(editNotes)
	for _, note := range before.Notes { // An earlier round may have left them.
		allowed = append(allowed, note.Kind)
	}
	for _, a := range all {
		undo[a.brief] = slices.Insert(undo[a.brief], 0, s.perform(a, host))
		allowed = append(allowed, strings.Split(a.note, "|")...)
	}
	s.awaitChecks(housekeeping, func(report clusterstatus.Status) error {
		notes := slices.DeleteFunc(report.Notes, func(note clusterstatus.Finding) bool { return slices.Contains(allowed, note.Kind) })
		if raised := slices.Concat(report.Trouble, notes); len(raised) > 0 {
			return fmt.Errorf("%s raises %+v, want nothing", s.round, raised)
		}
		return nil
	})
	for _, do := range undo[true] {
		do()
	}
	s.trial(host, w)
	for _, do := range undo[false] {
		do()
	}
	if slices.ContainsFunc(all, func(a act) bool { return a.lasting }) {
		s.awaitHealthy("the cluster is healthy without " + s.round.String())
		s.sh(host, "pgproxy restart --yes "+host)
	}
}

// playHarmful applies the rule to an act, and describes which of its branches was taken.
func (s *stage) playHarmful(a act, host string) (outcome string) {
	undo := s.perform(a, host)
	began := time.Now()
	var problems []clusterstatus.Finding
	var named clusterstatus.Finding
	err := s.poll("status names "+a.name, patience, func(report clusterstatus.Status) error {
		problems = report.Trouble
		i := slices.IndexFunc(problems, func(f clusterstatus.Finding) bool { return a.isNamedBy(f, host) })
		if i < 0 {
			return fmt.Errorf("the problems are %+v, want one with %s and %q", problems, host, a.cause)
		}
		named = problems[i]
		return nil
	})
	if took, bound := time.Since(began), namedWithin+a.unshortened; err == nil && took > bound {
		s.late = errors.Join(s.late, &late.Error{Bound: bound, Err: fmt.Errorf("status has named %s after %v", s.round, took)})
	}
	switch {
	case err != nil && len(problems) > 0:
		late.Fatal(s.t, err)
	case err != nil:
		s.t.Logf("%s on %s raises no problem, so the trial must succeed", s.round, host)
		s.trial(host, startWriter(s.t, s.client))
		outcome = "raised no problem, and the trial has succeeded"
	case advisedCommand.MatchString(named.Reason):
		// The command fails because of the problem.
		if printed, _ := s.hosts[s.asked].try("", "pgproxy status"); !strings.Contains(printed, advisedCommand.FindString(named.Reason)) {
			s.t.Fatalf("pgproxy status prints\n%swant the advice in its JSON: %s", printed, named.Reason)
		}
		s.followAdvice(a, host)
		outcome = fmt.Sprintf("repaired by its advice: %s: %s", named.Kind, named.Reason)
	default:
		outcome = fmt.Sprintf("named without a command: %s: %s", named.Kind, named.Reason)
	}
	undo()
	return outcome
}

// isNamedBy reports whether a problem names the cause of the act, and its host unless it affects all. A refused
// monitor role is node_trouble at once, which does not count, because only not_ready has the advice.
func (a act) isNamedBy(f clusterstatus.Finding, host string) bool {
	namesHost := a.on == theCatalog || f.Node == host || f.Member == host || strings.Contains(f.Reason, host)
	return namesHost && f.Kind != "node_trouble" && regexp.MustCompile(a.cause).MatchString(f.Reason)
}

// advisedCommand matches a complete command in a problem, the host on which it must run, and a password to enter.
var advisedCommand = regexp.MustCompile("(?:on (h\\d|the primary), )?(?:run|and then) `([^`]+)`(?: and enter the password in ([^ ,]+))?")

// followAdvice runs the commands of the problems that name an act, each once, until the cluster is healthy.
func (s *stage) followAdvice(a act, host string) {
	s.t.Helper()
	followed := map[string]bool{}
	err := s.poll("the advice has repaired "+a.name, patience, func(report clusterstatus.Status) error {
		for _, f := range report.Trouble {
			commands := advisedCommand.FindAllStringSubmatch(f.Reason, -1)
			if key := fmt.Sprint(commands); a.isNamedBy(f, host) && commands != nil && !followed[key] {
				followed[key] = true
				s.runAdvised(commands)
			}
		}
		return s.healthy(report)
	})
	if err != nil {
		late.Fatal(s.t, err)
	}
}

// runAdvised runs matches of advisedCommand. One without a host runs where the previous one has run.
func (s *stage) runAdvised(commands [][]string) {
	s.t.Helper()
	host := s.asked
	for _, m := range commands {
		if host = cmp.Or(m[1], host); host == "the primary" {
			host = s.primary
		}
		var typed string
		if file := m[3]; file != "" {
			typed = strings.Repeat(s.sh(host, "cat "+file), 2)
		}
		s.hosts[host].runWithInput(typed, m[2])
	}
}

// trial runs a switchover, a crash and a restart, in which the server on host is promoted, is rewound and starts again.
// The member on host then restarts too.
func (s *stage) trial(host string, w *writer) {
	s.t.Helper()
	step := func(what, on, command string, done func(primary string) bool) {
		s.t.Helper()
		s.sh(on, command)
		err := s.poll(what+" has succeeded after "+s.round.String(), patience, func(report clusterstatus.Status) error {
			if !done(report.Primary()) {
				return fmt.Errorf("the primary is %q, and the problems are %+v", report.Primary(), report.Trouble)
			}
			return s.healthy(report)
		})
		if err != nil {
			late.Fatal(s.t, err)
		}
		w.AwaitWrite(time.Now())
	}
	switchover := func() {
		step("the switchover", s.asked, "pgproxy promote --yes "+host, func(primary string) bool { return primary == host })
	}
	wasPrimary := s.primary == host
	if !wasPrimary {
		switchover()
	}
	step("the failover", host, "kill -9 $(postmaster)", func(primary string) bool { return primary != host })
	if wasPrimary {
		switchover()
	}
	step("the restart", s.asked, "pgproxy restart --yes", func(string) bool { return true })
	step("the restart of pgproxy", host, "systemctl restart pgproxy", func(string) bool { return true })
	w.stop()
}

func (s *stage) awaitHealthy(what string) {
	s.t.Helper()
	if err := s.poll(what, patience, s.healthy); err != nil {
		late.Fatal(s.t, err)
	}
}

// awaitChecks waits for the given time, and until the agents have had enough checks to confirm a defect. Each status
// meanwhile must pass verify.
func (s *stage) awaitChecks(atLeast time.Duration, verify func(clusterstatus.Status) error) {
	s.t.Helper()
	until := time.Now().Add(max(atLeast, 4*checkInterval))
	err := s.poll("the agents have checked their servers", patience, func(report clusterstatus.Status) error {
		if err := verify(report); err != nil {
			return await.Stop(err)
		}
		if report.FailoverCheck.Checked.Before(until) {
			return fmt.Errorf("the last check was at %v, want one after %v", report.FailoverCheck.Checked, until)
		}
		return nil
	})
	if err != nil {
		late.Fatal(s.t, err)
	}
}

// delayedReload matches the line that an idle session logs for an earlier reload, when it receives its next query. The
// agent's superuser is not among the roles, because its queries can read the configuration files, which logs that line too.
var delayedReload = regexp.MustCompile(`(?m)^.* (pgproxy|repl|app)@\S+ LOG:  skipping missing configuration file .*\n`)

// checkQuietLogs checks that the checks add no line to the logs of healthy servers.
func (s *stage) checkQuietLogs() {
	s.t.Helper()
	s.awaitChecks(0, s.healthy) // The servers may still be logging the last reload.
	before := map[string]string{}
	for name := range s.hosts {
		before[name] = s.sh(name, "server_log")
	}
	s.awaitChecks(0, s.healthy)
	var all error
	for name := range s.hosts {
		added := strings.TrimPrefix(s.sh(name, "server_log"), before[name])
		if added = delayedReload.ReplaceAllString(added, ""); added != "" {
			all = errors.Join(all, fmt.Errorf("the healthy server on %s has logged\n%swant nothing", name, added))
		}
	}
	if all != nil {
		s.t.Fatal(all)
	}
}
