package lb

import (
	"slices"
	"testing"
)

func TestAssignments(t *testing.T) {
	for sql, want := range map[string][]Assignment{
		"SELECT set_config('App.Tenant', '7', true)":                                     {{Name: "app.tenant"}},
		"select pg_catalog.set_config('role'::text, $1::text, TRUE)::text AS r;":         {{Name: "role", ValueParameter: 1}},
		"SELECT set_config('TimeZone', E'UTC', true), set_config($12, $3, true)":         {{Name: "timezone"}, {NameParameter: 12, ValueParameter: 3}},
		"SELECT set_config('app.tenant', '7', false)":                                    nil,
		"SELECT set_config('app.tenant', '7', $1)":                                       nil,
		"SELECT set_config('app.tenant', NULL, true)":                                    nil,
		"SELECT set_config('app.tenant', NULL::text, true)":                              nil,
		"SELECT set_config('app.tenant', $1::date::text, true)":                          nil,
		"SELECT set_config('app.tenant', $1::text::date, true)":                          nil,
		"SELECT set_config('app.tenant', $0, true)":                                      nil,
		"SELECT set_config('app.tenant', '7', true)::int":                                nil,
		"SELECT set_config(E'app.tenant', '7', true)":                                    nil,
		"SELECT set_config('app.tenant', '7', true), set_config('jit', 'off', true)":     nil,
		"SELECT set_config('transaction_timeout', '1s', true)":                           nil,
		"SELECT set_config('a.b', '7', true); SELECT set_config('app.tenant', '', true)": nil,
	} {
		if got := Assignments([]byte(sql), usual); !slices.Equal(got, want) {
			t.Errorf("Assignments(%q) = %v, want %v", sql, got, want)
		}
	}
}

// TestSetterIsNoRead checks that a setter keeps its effect even if the configuration calls set_config a read.
func TestSetterIsNoRead(t *testing.T) {
	c, err := NewClassifier(Config{ReadFunctions: []string{"set_config"}})
	if err != nil {
		t.Fatal(err)
	}
	for sql, want := range map[string]bool{
		"/* pgproxy: standby */ SELECT set_config('a.b', $1, true)": true, "SET LOCAL a.b = 1": true, "SET LOCAL ROLE r": true,
		"SET LOCAL a.b TO DEFAULT": false, "SET a.b = 1": false, "SET LOCAL jit = off": false, "SET LOCAL search_path = pg_temp": false,
		"SELECT set_config('a.b', lower($1), true)": false, "SET LOCAL a.b = 1; SELECT 1": false,
	} {
		if v := c.Classify(nil, usual, []byte(sql), new(Scratch)); v.Setter != want || v.Read || v.Quiet {
			t.Errorf("%s: Setter, Read and Quiet are %v, %v and %v, want %v, false and false", sql, v.Setter, v.Read, v.Quiet, want)
		}
	}
}
