package operations

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDashboard checks that the Grafana dashboard uses only metrics that pgproxy exports, and that Prometheus
// accepts its queries.
func TestDashboard(t *testing.T) {
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(readFile(t, root+"/deploy/grafana/pgproxy.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	made := sources(t)
	rules, found := "groups: [{name: dashboard, rules: [\n", 0
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			for _, metric := range regexp.MustCompile(`\bpgproxy_([a-z_]+)`).FindAllStringSubmatch(target.Expr, -1) {
				found++
				// Strip histogram suffixes.
				name := regexp.MustCompile(`_seconds_(bucket|count|sum)$`).ReplaceAllString(metric[1], "_seconds")
				if !strings.Contains(made, `"`+name+`"`) && !strings.Contains(made, `"pgproxy_`+name+`"`) {
					t.Errorf("%s: nothing makes the metric %s", panel.Title, metric[0])
				}
			}
			expr := strings.ReplaceAll(target.Expr, "$__rate_interval", "1m")
			rules += fmt.Sprintf("{record: panel, labels: {n: %q}, expr: %q},\n", fmt.Sprint(found), expr)
		}
	}
	if found < 10 {
		t.Errorf("%d metrics found in the dashboard: the pattern misses them", found)
	}
	file := filepath.Join(t.TempDir(), "rules.yml")
	if err := os.WriteFile(file, []byte(rules+"]}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "promtool", "check", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool (Debian package prometheus): %v\n%s", err, out)
	}
}

// TestDocumentedPrometheusJob checks that Prometheus accepts the manual's configuration, and finds the alert rules.
func TestDocumentedPrometheusJob(t *testing.T) {
	block := regexp.MustCompile("(?s)```yaml\n(rule_files:.*?)```").FindStringSubmatch(readFile(t, root+"/docs/monitoring.md"))
	if block == nil {
		t.Fatal("docs/monitoring.md has no YAML block that begins with rule_files, want one")
	}
	dir := t.TempDir()
	for name, text := range map[string]string{"prometheus.yml": block[1], "pgproxy.rules.yml": readFile(t, root+"/deploy/prometheus/pgproxy.rules.yml")} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "promtool", "check", "config", filepath.Join(dir, "prometheus.yml")).CombinedOutput(); err != nil {
		t.Errorf("promtool (Debian package prometheus): %v, want success\n%s", err, out)
	}
}
