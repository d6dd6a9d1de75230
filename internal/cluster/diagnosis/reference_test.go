package diagnosis

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/test/document"
)

const alertRules = "../../../deploy/prometheus/pgproxy.rules.yml"

// checkGenerated checks the text of a file between the lines begin and end, or replaces it during make docs.
func checkGenerated(t *testing.T, file, begin, end, text string) {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(content), begin+"\n")
	_, after, ok := strings.Cut(rest, end+"\n")
	if !ok {
		t.Fatalf("%s does not contain the lines %q and %q", file, begin, end)
	}
	if err := document.Check(file, before+begin+"\n"+text+end+"\n"+after); err != nil {
		t.Error(err)
	}
}

// TestProblemsReferencePage checks that the manual's tables of problems and notes match Kinds.
func TestProblemsReferencePage(t *testing.T) {
	for _, table := range []string{"problems", "notes"} {
		text := "\n| kind | meaning | what to do |\n|---|---|---|\n"
		for _, k := range Kinds {
			if k.Severity == Note && k.Alert == (Alert{}) {
				k.Meaning += " This note has no alert."
			}
			if tableOf(k) == table {
				text += fmt.Sprintf("| <a id=%q></a>`%[1]s` | %s | %s |\n", k.Name, k.Meaning, k.Remedy)
			}
		}
		checkGenerated(t, "../../../docs/problems.md",
			"<!-- "+table+": generated from internal/cluster/diagnosis/kinds.go by `make docs` -->", "<!-- "+table+": end -->", text+"\n")
	}
}

// tableOf returns the heading in the manual below which k is listed.
func tableOf(k Kind) string {
	if k.Severity == Note {
		return "notes"
	}
	return "problems"
}

// TestAlertsReferencePage checks that the alerts for problems and notes match Kinds.
func TestAlertsReferencePage(t *testing.T) {
	var text strings.Builder
	labels := strings.NewReplacer("$backend", "{{ $labels.backend }}", "$member", "{{ $labels.member }}")
	write := func(name, expr, kind string, a Alert) {
		fmt.Fprintf(&text, "      - alert: Pgproxy%s\n        expr: %s\n", name, expr)
		if a.For != "" {
			fmt.Fprintf(&text, "        for: %s\n", a.For)
		}
		fmt.Fprintf(&text, "        labels: {severity: %s}\n        annotations:\n          summary: %q\n", a.Level, labels.Replace(a.Summary))
		fmt.Fprintf(&text, "          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#%s\n", kind)
	}
	var others []string
	for _, k := range Kinds {
		name, fires := "", "== 1"
		for word := range strings.SplitSeq(k.Name, "_") {
			name += strings.ToUpper(word[:1]) + word[1:]
		}
		if k.Severity == Note {
			fires = ">= 0"
		}
		if k.Alert != (Alert{}) {
			write(name, fmt.Sprintf(`max by (job, cluster, backend, member) (pgproxy_problem{kind=%q}) %s`, k.Name, fires), k.Name, k.Alert)
		} else if k.Severity != Note {
			others = append(others, k.Name)
		}
	}
	write("NeedsAttention", fmt.Sprintf(`max by (job, cluster, kind, backend, member) (pgproxy_problem{kind=~%q}) == 1`, strings.Join(others, "|")),
		"{{ $labels.kind }}", Alert{Level: "warning", For: "5m", Summary: "pgproxy status reports a problem of the kind {{ $labels.kind }}"})
	checkGenerated(t, alertRules, "      # Generated from internal/cluster/diagnosis/kinds.go by `make docs`.", "      # End of the generated alerts.", text.String())
}

// TestAlerts checks that Prometheus accepts and fires the alerts.
func TestAlerts(t *testing.T) {
	for _, args := range [][]string{{"check", "rules", alertRules}, {"test", "rules", strings.Replace(alertRules, ".yml", ".test.yml", 1)}} {
		if out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
