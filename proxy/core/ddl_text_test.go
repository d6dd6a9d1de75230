package core

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// ddlEnv records the arguments of CatalogChanged.
type ddlEnv struct {
	*fakeEnv
	texts []string
}

func (e *ddlEnv) CatalogChanged(sql []byte) { e.texts = append(e.texts, string(sql)) }

// TestSimpleDDLKeepsItsText checks that the proxy can tell whether a simple query has added code that changes settings.
func TestSimpleDDLKeepsItsText(t *testing.T) {
	for _, sql := range []string{"ALTER TABLE t ADD c int", "CREATE TABLE u ()", "DROP TABLE t", "BEGIN; ALTER TABLE t ADD c int; COMMIT"} {
		env := &ddlEnv{fakeEnv: newPlay(t).env}
		c := New(env)
		c.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
		c.Client(clientMessage(t, "Q "+sql))
		c.Server(Primary, slices.Concat(serverMessage(t, "C ALTER TABLE"), serverMessage(t, "Z I")))
		if want := []string{sql}; !slices.Equal(env.texts, want) {
			t.Errorf("CatalogChanged got %q, want %q", env.texts, want)
		}
	}
}

// TestCalledDDLIsNotSpelledOut checks that the text does not vouch for a query whose called code may run further DDL.
func TestCalledDDLIsNotSpelledOut(t *testing.T) {
	for sql, effect := range map[string]lb.Effect{"CREATE TABLE u (); CALL install()": lb.EffectCall, "CREATE TABLE u (); SELECT install()": lb.EffectMayChangeState} {
		if needsText(&lb.Verdict{Statements: 2, Effects: lb.EffectDDL | effect}, []byte(sql)) {
			t.Errorf("needsText(%q) = true, want false", sql)
		}
	}
}
