package auth

import (
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentedRules checks that the example in docs/security.md makes the same decisions as the built-in
// rules, except for the remote clients that it is meant to admit.
func TestDocumentedRules(t *testing.T) {
	page, err := os.ReadFile("../../docs/security.md")
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`(?m)^    # TYPE .*\n(    .*\n)+`).FindString(string(page))
	documented, err := ParseHBA(strings.NewReader(text), "docs/security.md")
	if err != nil || text == "" {
		t.Fatalf("%q: %v", text, err)
	}
	method := func(h *HBA, client string) Method {
		t.Helper()
		c, now := parseConn(t, client)
		r, err := h.visit(t.Context(), c, now, testDirectory).rule()
		if err != nil {
			t.Fatalf("%s: %v", client, err)
		}
		return r.Method
	}
	listed := Listed{Networks: []netip.Prefix{netip.MustParsePrefix("10.3.0.0/24")}}
	builtIn := DefaultHBA("pgproxy", "repl").WithListed(listed)
	documented = documented.WithListed(listed)
	for _, from := range []string{"local", "host=127.0.0.1", "host=::1", "host=10.3.0.1", "host=203.0.113.9"} {
		for _, who := range []string{"user=alice", "user=postgres super", "user=pgproxy verifiers", "user=repl replicates"} {
			for _, to := range []string{" db=app ", " replication "} {
				client := from + to + who
				if got, want := method(documented, client), method(builtIn, client); got != want {
					t.Errorf("%s: %v, without a file %v", client, got, want)
				}
			}
		}
	}
	for _, client := range []string{"host=10.1.0.7 db=app user=debezium replicates", "host=10.2.0.9 db=app user=postgres super"} {
		if got := method(documented, client); got != MethodSCRAM {
			t.Errorf("%s: %v", client, got)
		}
	}
}
