package core

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// TestSetValue checks that a non-ASCII setting value is restored only if the client and server encodings
// preserve its characters.
func TestSetValue(t *testing.T) {
	for _, c := range []struct {
		value, client, server string
		ok                    bool
	}{
		{"grün", "UTF8", "UTF8", true},
		{"grün", "UTF8", "LATIN1", true},
		{"gr\xfcn", "LATIN1", "UTF8", false},
		{"grün", "UTF8", "SQL_ASCII", false},
		{"green", "LATIN1", "SQL_ASCII", true},
	} {
		p := newPlay(t)
		p.core.Begin(Start{Params: []pgwire.Parameter{{Name: "client_encoding", Value: c.client}, {Name: "server_encoding", Value: c.server}}})
		if _, ok := p.core.settings.setConfigSQL("app.colour", c.value); ok != c.ok {
			t.Errorf("%q from %s in a database in %s: %v, want %v", c.value, c.client, c.server, ok, c.ok)
		}
	}
}

// TestSettingsDoNotGrow checks that repeating the same SET statements does not add entries.
func TestSettingsDoNotGrow(t *testing.T) {
	var j settings
	for range 10 {
		for _, e := range []setting{
			{names: []string{"standard_conforming_strings"}, sql: "SET standard_conforming_strings = off"},
			{names: []string{"app.path"}, sql: `SET app.path = 'a\\b'`},
			{names: []string{"standard_conforming_strings"}, sql: "SET standard_conforming_strings = on"},
		} {
			e.kind = lb.EffectSet
			j.add(e)
		}
	}
	if len(j.entries) != 3 {
		t.Errorf("%d entries, want 3: %v", len(j.entries), j.entries)
	}
}
