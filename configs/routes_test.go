package configs

import (
	"strings"
	"testing"
)

func TestRouteErrorsNameThePlace(t *testing.T) {
	const main, other = "backends: [{name: h1, address: \"h1:5432\"}]\n", "clusters: [{name: b, pool: {size: 2}, backends: [{name: b1, address: \"b1:5432\"}]}]\n"
	for text, want := range map[string]string{
		"unrouted: deny\n" + main:                                      `1:1: unrouted: want allow | refuse, got "deny"`,
		"routes: [{database: '('}]\n" + main:                           "1:11: routes[0].database: ",
		"routes: [{role: app}]\n" + main:                               "1:11: routes[0].role: needs user",
		"routes: [{password_file: p}]\n" + main:                        "1:11: routes[0].password_file: needs role",
		"routes: [{refuse: true, dbname: a}]\n" + main:                 "1:11: routes[0].refuse: allows only the keys",
		"routes: [{cluster: x}]\n" + main:                              `1:11: routes[0].cluster: clusters has no entry with the name "x"`,
		"routes: [{database: a}]\n" + other:                            "1:10: routes[0].cluster: must name an entry of clusters",
		"routes: [{dbname: " + strings.Repeat("x", 64) + "}]\n" + main: "1:11: routes[0].dbname: want a name of at most 63 bytes",
		"routes: [{pool: {mode: statement}}]\n" + main:                 `1:18: routes[0].pool.mode: want session | transaction, got "statement"`,
		"routes: [{pool: {size: 0, bounded: true}}]\n" + main:          "1:18: routes[0].pool.size: must be at least 1 if the pool is bounded",
		"routes: [{pool: {min: 3}, cluster: b}]\n" + other:             "1:18: routes[0].pool.min: want 0 to 2, got 3",
	} {
		if f := Parse("f", []byte(text)); len(f.Faults) != 1 || !strings.HasPrefix(f.Faults.Error(), "f:"+want) {
			t.Errorf("%sgot %v, want %s", text, f.Faults, want)
		}
	}
	for text, want := range map[string]string{
		"unrouted: refuse\n":                                "there are no routes, so every client is refused",
		"routes: [{server_name: a}]\n":                      "routes[0].server_name: never matches",
		"routes: [{database: a}, {database: a, user: b}]\n": "routes[1]: never applies, because routes[0] comes first",
	} {
		if f := Parse("f", []byte(text+main)); len(f.Faults) != 0 || len(f.Warnings) != 1 || !strings.Contains(f.Warnings.Error(), want) {
			t.Errorf("%sgot %v and %v, want the warning %s", text, f.Faults, f.Warnings, want)
		}
	}
	parseValid(t, "routes: [{database: a, user: b}, {database: a}, {pool: {size: 1}}]\npool: {min: 5}\n"+main)
}
