package importer

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestEveryParameterHasItsRule checks that the rules list exactly the products' parameters and defaults. The
// lists in testdata come from the source code of all releases and from the sample files in Debian's packages.
func TestEveryParameterHasItsRule(t *testing.T) {
	reference, err := os.ReadFile("../pgproxy.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for name, rules := range map[string][]rule{"pgpool": pgpoolRules, "pgbouncer": pgbouncerRules} {
		data, err := os.ReadFile("testdata/" + name + ".parameters")
		if err != nil {
			t.Fatal(err)
		}
		missing := make(map[string]bool)
		for line := range strings.Lines(string(data)) {
			missing[strings.TrimSuffix(line, "\n")] = true
		}
		for _, r := range rules {
			for _, parameter := range r.names {
				if !missing[parameter] {
					t.Errorf("%s: the rules have %q, which is none of the product's, or have it twice", name, parameter)
				}
				delete(missing, parameter)
			}
			if r.text == "" || r.verdict == VerdictUnknown {
				t.Errorf("%s: nothing is said of %v", name, r.names)
			}
			for _, key := range ourKey.FindAllString(r.text, -1) {
				last := key[strings.LastIndexAny(key, ".")+1:]
				if !regexp.MustCompile(`(?m)\b` + last + `\b`).Match(reference) {
					t.Errorf("%s: there is no %s, which is said of %v", name, key, r.names)
				}
			}
		}
		for parameter := range missing {
			t.Errorf("%s: no rule has %q", name, parameter)
		}
	}
}

// ourKey matches a pgproxy.yaml key in the text of a rule.
var ourKey = regexp.MustCompile(`\b[a-z_]+(\[\])?(\.[a-z_]+)+`)
