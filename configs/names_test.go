package configs

import (
	"fmt"
	"strings"
	"testing"
)

// TestStandbyNames checks the pairs of backend names that PostgreSQL would treat as the same
// application_name.
func TestStandbyNames(t *testing.T) {
	const (
		byCase  = `backends[1].name: "h2" and "H2" differ only in case`
		invalid = "backends[1].name: want at most 63 letters"
	)
	longest := strings.Repeat("n", 63)
	for _, tt := range []struct {
		name, first, second, synchronous string
		fault, warning                   string
	}{
		{name: "case, strict", first: "h2", second: "H2", synchronous: "strict", fault: byCase},
		{name: "case, on", first: "h2", second: "H2", synchronous: "on", fault: byCase},
		{name: "case, off", first: "h2", second: "H2", synchronous: "off", warning: byCase},
		{name: "equal", first: "h2", second: "h2", synchronous: "on", fault: "is already used by backends[0]"},
		{name: "truncated", first: longest, second: longest + "2", synchronous: "on", fault: invalid},
		{name: "not ASCII", first: "h2", second: "hö", synchronous: "on", fault: invalid},
		{name: "punctuation", first: "db-1", second: "DB.1", synchronous: "on"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := Parse("pgproxy.yaml", fmt.Appendf(nil, `
name: m3
failover: {synchronous: %q}
backends:
  - {name: %q, address: "10.77.0.11:5432", agent: m1}
  - {name: %q, address: "10.77.0.12:5432", agent: m2}
`, tt.synchronous, tt.first, tt.second))
			if got := f.Faults.Error(); len(f.Faults) > 1 || (got == "") != (tt.fault == "") || !strings.Contains(got, tt.fault) {
				t.Errorf("got the errors %q, want %q", got, tt.fault)
			}
			if got := f.Warnings.Error(); strings.Contains(got, byCase) != (tt.warning != "") {
				t.Errorf("got the warnings %q, want %q", got, tt.warning)
			}
		})
	}
}
