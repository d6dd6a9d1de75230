package configs

import (
	"strings"
	"testing"
)

func TestPrepareFaults(t *testing.T) {
	const (
		main    = "backends: [{name: h1, address: 'a:1'}]\n"
		cluster = "clusters: [{name: b, backends: [{name: b1, address: 'b:1'}], pool: {"
	)
	for file, want := range map[string]string{
		main + "pool: {mode: transaction, prepare: [{}]}":                            "",
		main + "pool: {prepare: [], prepare_by_key: false}":                          "",
		main + "pool: {prepare: [{}]}":                                               "",
		main + cluster + "prepare: [{}]}}]":                                          "",
		main + cluster + "mode: transaction, prepare: [{database: '['}]}}]":          "clusters[0].pool.prepare[0].database: missing closing ]",
		main + "pool: {mode: transaction, prepare: [{user: '('}]}":                   "pool.prepare[0].user: missing closing )",
		main + "pool: {mode: transaction, prepare: [{}, {except: [a, 'count(*)']}]}": "pool.prepare[1].except[1]: missing argument to repetition operator",
		main + "pool: {mode: transaction, prepare: [{except: ['']}]}":                "pool.prepare[0].except[0]: must not be empty",
		main + "pool: {mode: transaction, prepare: true}":                            "pool.prepare: want a list",
	} {
		faults := Parse("pgproxy.yaml", []byte(file)).Faults
		if want == "" && len(faults) > 0 || want != "" && (len(faults) != 1 || !strings.Contains(faults.Error(), want)) {
			t.Errorf("%s\ngot %v, want %q", file, faults, want)
		}
	}
}
