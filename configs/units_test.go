package configs

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestUnitsOfPostgreSQL(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"500ms": 500 * time.Millisecond, "10 s": 10 * time.Second, "5min": 5 * time.Minute, "1d": 24 * time.Hour, "1m30s": 90 * time.Second,
	} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("%s is %v, %v; want %v", text, got, err, want)
		}
	}
	for text, want := range map[string]int64{"16GB": 16 << 30, "64 kB": 64 << 10, "100B": 100} {
		if got, ok := parseSize(text); got != want || !ok {
			t.Errorf("%s is %d, %v; want %d", text, got, ok, want)
		}
	}
	for _, text := range []string{"16gb", "-1GB", "1.5GB", "16777216TB", ""} {
		if got, ok := parseSize(text); ok {
			t.Errorf("%q is %d", text, got)
		}
	}
}

func TestBooleansOfPostgreSQL(t *testing.T) {
	const servers = `name: h1
backends: [{name: h1, address: "h1:5432", agent: h1}, {name: h2, address: "h2:5432", agent: h2}]
agent: {data_directory: /data}
watchdog: {listen: "h1:9000", secret_file: /secret, members: [{name: h1, address: "h1:9000"}, {name: h2, address: "h2:9000"}]}
`
	for text, want := range map[string]string{
		"log: {connections: no}":                   "log.connections true -> false",
		"log: {connections: Off}":                  "log.connections true -> false",
		`log: {connections: "false"}`:              "log.connections true -> false",
		"log: {connections: 0}":                    "log.connections true -> false",
		"pool: {application_name_add_host: yes}":   "pool.application_name_add_host false -> true",
		"pool: {application_name_add_host: on}":    "pool.application_name_add_host false -> true",
		"pool: {application_name_add_host: 1}":     "pool.application_name_add_host false -> true",
		"pool: {application_name_add_host: True}":  "pool.application_name_add_host false -> true",
		"failover: {synchronous: true}":            "failover.synchronous auto -> on",
		"failover: {synchronous: yes}":             "failover.synchronous auto -> on",
		"failover: {synchronous: false, mode: no}": "failover.mode managed -> off",
		"balance: {mode: false}":                   "balance.mode statement -> off",
		"balance: {mode: true}":                    "balance.mode: want a string, got true",
		"log: {connections: 2}":                    "log.connections: want true or false, got the number 2",
		"log: {connections: [yes]}":                "log.connections: want true or false, got a list",
		"log: {connections: maybe}":                `log.connections: want true or false, got the string "maybe"`,
	} {
		plain, f := Parse("f", []byte(servers)), Parse("f", []byte(servers+text))
		got := fmt.Sprint(f.Faults)
		if len(f.Faults) == 0 {
			changed, _ := Differ(KeysOf(plain.Config), KeysOf(f.Config))
			got = fmt.Sprint(Explain(plain.Config, f.Config, changed))
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
