package configs

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const patroniSection = `failover: {mode: patroni, patroni: {urls: ["https://h1:8008"], ca_file: ca.crt}}`

func TestPatroniHoldTimeout(t *testing.T) {
	for hold, want := range map[string]time.Duration{"": 90 * time.Second, "hold: {drain: 1s}": 90 * time.Second, "hold: {timeout: 30s}": 30 * time.Second} {
		if got := parseValid(t, patroniSection+"\n"+hold).Hold.Timeout; got != want {
			t.Errorf("with %q, hold.timeout is %v, want %v", hold, got, want)
		}
		for _, text := range []string{
			fmt.Sprintf("%s\nclusters: [{name: a, %s}]", hold, patroniSection),
			fmt.Sprintf("clusters:\n  - name: a\n    %s\n    %s", patroniSection, hold),
		} {
			c := parseValid(t, text)
			if entry := c.Clusters[0]; entry.Hold.Timeout != want || entry.Failover.Patroni.CAFile != "/etc/pgproxy/ca.crt" || c.HasMain() {
				t.Errorf("%s\nhold.timeout is %v, want %v; failover.patroni is %+v", text, entry.Hold.Timeout, want, entry.Failover.Patroni)
			}
		}
	}
}

func TestPatroniFaults(t *testing.T) {
	for section, want := range map[string]string{
		``:                             "patroni needs failover.patroni.urls",
		`patroni: {user: ""}`:          "failover.patroni.urls: missing",
		`patroni: {urls: ["h1:8008"]}`: "failover.patroni.urls[0]: want a URL",

		`patroni: {urls: ["http://api:s3cret@h1"]}`:                 "failover.patroni.urls[0]: ",
		`patroni: {urls: ["http://h1"], ca_file: ca.crt}`:           "must begin with https://",
		`patroni: {urls: ["https://h1"], user: api}`:                "failover.patroni.user: needs password_file",
		`patroni: {urls: ["https://h1"], cert_file: client.crt}`:    "key_file",
		`patroni: {urls: ["https://h1"], backend_urls: {h1: "h1"}}`: "failover.patroni.backend_urls.h1: want a URL",
	} {
		got := fmt.Sprint(Parse("pgproxy.yaml", fmt.Appendf(nil, "failover:\n  mode: patroni\n  %s\n", section)).Faults)
		if !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("%s: the faults are %s, want %q", section, got, want)
		}
	}
}

func TestBackendsStayUntilPatroniIsUsed(t *testing.T) {
	const backends = `backends: [{name: h1, address: "h1:5432"}]`
	old := parseValid(t, backends+"\nclusters: [{name: a, "+backends+"}]")
	got := AfterReload(old, parseValid(t, patroniSection+"\nclusters: [{name: a, "+patroniSection+"}]"))
	if got.FollowsPatroni() || len(got.Backends) != 1 || len(got.Clusters[0].Backends) != 1 {
		t.Errorf("after the reload, the mode is %s, and the backends are %v and %v", got.Failover.Mode, got.Backends, got.Clusters[0].Backends)
	}
}
