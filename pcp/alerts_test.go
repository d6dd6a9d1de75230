package pcp

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestAlerts checks that every kind of problem has an alert, and that Prometheus accepts and fires the
// alerts.
func TestAlerts(t *testing.T) {
	const dir = "../deploy/prometheus/"
	text, err := os.ReadFile(dir + "pgproxy.rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Groups []struct{ Rules []struct{ Expr string } }
	}
	if err := yaml.Unmarshal(text, &file); err != nil || len(file.Groups) != 1 {
		t.Fatalf("%d groups, %v", len(file.Groups), err)
	}
	tests, err := os.ReadFile(dir + "pgproxy.rules.test.yml")
	if err != nil {
		t.Fatal(err)
	}
	for kind := cluster.ProblemUnknown + 1; kind.String() != ""; kind++ {
		if kind == cluster.ProblemStandbyCluster || kind == cluster.ProblemNoWALPositions {
			continue // these notes describe a permanent set-up, so an alert would never end
		}
		alerts := 0
		for _, r := range file.Groups[0].Rules {
			if strings.Contains(r.Expr, `pgproxy_problem{kind="`+kind.String()+`"}`) {
				alerts++
			}
		}
		if alerts != 1 {
			t.Errorf("%d alerts for %s", alerts, kind)
		}
		if !strings.Contains(string(tests), `kind="`+kind.String()+`"`) {
			t.Errorf("no test of the alert for %s", kind)
		}
	}
	for _, args := range [][]string{{"check", "rules", dir + "pgproxy.rules.yml"}, {"test", "rules", dir + "pgproxy.rules.test.yml"}} {
		if out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
