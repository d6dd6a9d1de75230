package importer

import (
	"fmt"
	"strings"
	"testing"

	manual "github.com/pgproxy/pgproxy/test/document"
)

// TestParameterReferencePage checks that the manual's list of parameters is generated from the importer's rules.
func TestParameterReferencePage(t *testing.T) {
	var b strings.Builder
	b.WriteString("# Parameters of pgpool-II and PgBouncer\n\n" +
		"<!-- Generated from configs/importer by `make docs`. -->\n\n" +
		"This page lists how [`pgproxy import`](migrate-import.md) converts each parameter. `N` stands for the number of a\n" +
		"server or member. The [configuration reference](configuration-reference.md) explains pgproxy's keys.\n")
	for _, product := range []struct {
		title string
		rules []rule
	}{
		{"pgpool-II 4.1 to 4.8 (pgpool.conf)", pgpoolRules},
		{"PgBouncer 1.18 to 1.26 (pgbouncer.ini)", pgbouncerRules},
	} {
		fmt.Fprintf(&b, "\n## %s\n", product.title)
		for _, group := range []struct {
			verdict Verdict
			title   string
			column  string
		}{
			{Taken, "Converted", "key in pgproxy.yaml"},
			{Unsupported, "Not supported", "what to do instead"},
			{NotNeeded, "No longer needed", "reason"},
		} {
			fmt.Fprintf(&b, "\n### %s\n\n| parameter | %s |\n|---|---|\n", group.title, group.column)
			var texts []string
			names := make(map[string][]string)
			for _, r := range product.rules {
				if r.verdict != group.verdict {
					continue
				}
				if names[r.text] == nil {
					texts = append(texts, r.text)
				}
				for _, parameter := range r.names {
					name, _, _ := strings.Cut(parameter, "=")
					names[r.text] = append(names[r.text], "`"+name+"`")
				}
			}
			for _, text := range texts {
				fmt.Fprintf(&b, "| %s | %s |\n", strings.Join(names[text], ", "), text)
			}
		}
	}
	if err := manual.Check("../../docs/migrate-parameters.md", b.String()); err != nil {
		t.Error(err)
	}
}
