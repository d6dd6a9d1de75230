package configs

import (
	"strings"
	"testing"
)

func parseHooks(entries string) *File {
	return Parse("/etc/pgproxy/pgproxy.yaml", []byte("backends: [{name: h1, address: \"127.0.0.1:5432\"}]\non_event:\n"+entries+"\n"))
}

func TestOnEventErrorsHideSecrets(t *testing.T) {
	for entries, want := range map[string]string{
		`- {events: [failovr], command: [x]}`:                        "failover | switchover",
		`- {events: [failover]}`:                                     "exactly one",
		`- {command: [x], url: "https://h/s3cret"}`:                  "exactly one",
		`- {command: [x], header_file: /h}`:                          "needs url",
		`- {url: "h/s3cret"}`:                                        "want a URL",
		`- {url: ["https://h/s3cret"]}`:                              "url",
		`- {url: https://h/a,s3cret}`:                                "unknown key",
		`- https://h/s3cret`:                                         "on_event[0]",
		`- {command: "curl https://h/s3cret"}`:                       "command",
		"- {url: \"https://h/s3cret\"}\n- {url: 'https://h/s3cret'}": "same receiver",
	} {
		f := parseHooks(entries)
		if len(f.Faults) == 0 || !strings.Contains(f.Faults.Error(), want) || strings.Contains(f.Faults.Error(), "s3cret") {
			t.Errorf("%s: got %v, want %q and no secret", entries, f.Faults, want)
		}
	}
}

func TestReloadShowsNoURL(t *testing.T) {
	old, next := parseHooks(`- {url: "https://h/s3cret1"}`).Config, parseHooks(`- {url: "https://h/s3cret2"}`).Config
	changed, _ := compare(old, next)
	if got := strings.Join(Explain(old, next, changed), " "); got != "on_event[0].url" {
		t.Errorf("got %q", got)
	}
}
