package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
	"github.com/pgproxy/pgproxy/pcp"
)

// TestAdvice checks the line "What to do" for each condition of the first line, and that the manual has the section
// which the line names.
func TestAdvice(t *testing.T) {
	manual, err := os.ReadFile("../../docs/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	const lookUp = `bring the primary back, or see "No primary" in troubleshooting.md`
	failover, blocked := &pcp.Operation{Kind: "failover", From: "h1"}, []pcp.Problem{{Kind: "not_replaced", Node: "h1"}}
	for name, c := range map[string]struct {
		primary  string // status of h1
		watchdog pcp.Watchdog
		problems []pcp.Problem
		want     string
	}{
		"healthy":          {"up", pcp.Watchdog{Failover: true}, nil, ""},
		"a standby fails":  {"up", pcp.Watchdog{Failover: true}, []pcp.Problem{{Kind: "node_down", Node: "h2"}}, ""},
		"failover is off":  {"up", pcp.Watchdog{}, nil, ""},
		"a switchover":     {"up", pcp.Watchdog{Operation: &pcp.Operation{Kind: "switchover"}}, nil, ""},
		"down and off":     {"down", pcp.Watchdog{}, nil, "start the primary, or run pgproxy failover on --cluster shop"},
		"not replaced":     {"down", pcp.Watchdog{Failover: true}, blocked, lookUp},
		"restored and off": {"quarantine", pcp.Watchdog{}, blocked, lookUp},
		"stuck and off":    {"down", pcp.Watchdog{Operation: failover, Problems: blocked}, blocked, lookUp},
		"up, not replaced": {"up", pcp.Watchdog{Failover: true, Outage: &pcp.Outage{}, Problems: blocked}, blocked, lookUp},
		"a failover runs":  {"down", pcp.Watchdog{Failover: true, Operation: failover}, nil, "wait until the failover has ended"},
		"a step fails": {
			"down",
			pcp.Watchdog{Failover: true, Operation: failover},
			[]pcp.Problem{{Kind: "agent", Node: "h2", Repeated: true}},
			"remove the cause of the error on h2, whose agent keeps trying",
		},
		"a failover waits": {"down", pcp.Watchdog{Failover: true, Operation: failover, Problems: blocked}, blocked, lookUp},
		"Patroni":          {"down", pcp.Watchdog{Patroni: true, External: true}, nil, "run patronictl list"},
		"another manager":  {"down", pcp.Watchdog{External: true}, nil, "start the primary, or promote a standby with the tool that manages the servers"},
		"standby cluster":  {"down", pcp.Watchdog{Patroni: true, Problems: []pcp.Problem{{Kind: "standby_cluster"}}}, nil, ""},
		"not adopted":      {"down", pcp.Watchdog{External: true}, []pcp.Problem{{Kind: "not_adopted", Node: "h2"}}, "if h2 has the current data, run pgproxy adopt h2 --cluster shop"},
		"paused":           {"up", pcp.Watchdog{Paused: &pcp.Pause{}, Outage: &pcp.Outage{}}, nil, "when the maintenance is over, run pgproxy resume --cluster shop"},
		"commits wait":     {"up", pcp.Watchdog{}, []pcp.Problem{{Kind: "commits_wait"}}, `bring a standby back, or see "Commits wait" in troubleshooting.md`},
		"the disk is full": {"up", pcp.Watchdog{Outage: &pcp.Outage{Code: string(cause.PrimaryCannotWrite)}}, nil, "free space on h1 or repair its disk, or run pgproxy promote NODE --cluster shop"},
		"writes fail":      {"up", pcp.Watchdog{Outage: &pcp.Outage{}}, nil, `look up the cause under "Writes fail" in troubleshooting.md`},
	} {
		h1 := pcp.Node{Name: "h1", Role: "primary", Status: c.primary}
		if c.primary == "quarantine" {
			h1.Role = "unknown"
		}
		s := NewStatus(pcp.Status{Watchdog: c.watchdog, Problems: c.problems, Nodes: []pcp.Node{h1}})
		s.completeCommands("shop")
		aboveTable, _, _ := strings.Cut(s.Text(testView.now), "\n\n")
		if _, got, _ := strings.Cut(aboveTable, "\nWhat to do: "); got != c.want {
			t.Errorf("%s: the advice is %q, want %q", name, got, c.want)
		}
		if section := regexp.MustCompile(`"(.+)" in troubleshooting`).FindStringSubmatch(c.want); section != nil && !strings.Contains(string(manual), "\n## "+section[1]+"\n") {
			t.Errorf("%s: troubleshooting.md has no section %q, want one", name, section[1])
		}
	}
}

// TestAdviceIsTheChoice checks the advice for the leader's reasons not to replace h1, also in their public form.
func TestAdviceIsTheChoice(t *testing.T) {
	const giveUp = "give up the commits that h3 lacks: run pgproxy promote h3 --accept-loss"
	atRisk := func(text string) *cause.Cause {
		return &cause.Cause{Code: cause.CommitsAtRisk, Quote: text, Standby: "h3"}
	}
	for why, want := range map[*cause.Cause]string{
		{Code: cause.BeyondMaxLoss, Primary: "h1", Standby: "h3"}:                                                                "bring h1 back, or " + giveUp,
		{Code: cause.LostFlushedWAL, Backend: "h2", Primary: "h1", Standby: "h3"}:                                                "bring h1 back, or " + giveUp,
		atRisk("commits since 2027-01-09 03:00:00 UTC may exist only on h1"):                                                     "bring h1 back, or " + giveUp,
		atRisk("acknowledged commits may exist only on h2"):                                                                      "bring h1 or h2 back, or " + giveUp,
		{Code: cause.Both, Inner: &cause.Cause{Code: cause.Restored}, Next: atRisk("acknowledged commits may exist only on h2")}: "start the standbys, or " + giveUp,
		{Code: cause.StandbysDamaged, Backend: "h1"}:                                                                             "save the missing rows from a standby, and then run pgproxy adopt h1",
		{Code: cause.GivenUpTwice, Primary: "h1"}:                                                                                "remove the cause that pgproxy events shows, or choose a standby and run pgproxy promote NODE",
		{Code: cause.FetchingForSite, Standby: "h3", Backend: "h2"}:                                                              "wait, because a server is about to become the primary",
		{Code: cause.NoStandbyAdmits}:                                                                                            "repair h1 or a standby",
		cause.Quote("h2 had more WAL than h3, which may include acknowledged commits"):                                           "bring h1 or h2 back, or give up the commits that only they have: run pgproxy detach h2",
		cause.Quote("no standby on the cluster's timeline history is reachable"):                                                 "bring h1 back, or start a standby and its pgproxy",
		cause.Quote("it was shut down cleanly and has 10s to come back"):                                                         "bring h1 back, or wait for the failover",
		cause.Quote("h3 has failover_priority 0; to promote it nevertheless, run pgproxy promote h3 --accept-loss"):              "bring h1 back, or use h3 despite its priority: run pgproxy promote h3 --accept-loss",
	} {
		why = &cause.Cause{Code: cause.NotReplaced, Inner: why}
		for _, text := range []string{why.String(), public.Cause(why).String()} {
			s := NewStatus(pcp.Status{
				Watchdog: pcp.Watchdog{Failover: true, Problems: []pcp.Problem{{Kind: "not_replaced", Node: "h1", Text: text}}},
				Nodes:    []pcp.Node{{Name: "h1", Role: "primary", Status: "down"}},
			})
			if got := s.Advice(); got != want {
				t.Errorf("%s: the advice is %q, want %q", text, got, want)
			}
		}
	}
}

func TestFact(t *testing.T) {
	for reason, want := range map[string]string{
		"the server is down: host lost: its host does not acknowledge TCP packets from h2, h3": "h1: the server is down",
		"the standby does not stream from h2; check its server log":                            "h1: the standby does not stream from h2",
		"the server refuses the login of the monitor role from h2 (FATAL: no)":                 "h1: the server refuses the login of the monitor role from h2 (FATAL: no)",
		"clients cannot connect to 10.77.0.100:9999: h2 is unreachable":                        "h1: clients cannot connect to 10.77.0.100:9999",
	} {
		problems, _ := NewStatus(pcp.Status{Problems: []pcp.Problem{{Kind: "node_down", Node: "h1", Text: reason}}}).Problems()
		if got := problems[0]; got.Fact != want || got.Text != "h1: "+reason {
			t.Errorf("the problem is %+v, want the fact %q and the whole text", got, want)
		}
	}
}
