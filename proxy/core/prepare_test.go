package core

import (
	"slices"
	"testing"
)

// TestPreparerMakesRoom checks that a full connection closes its least recently used statement to prepare a
// missing one.
func TestPreparerMakesRoom(t *testing.T) {
	own := &statements{env: newPlay(t).env, settings: new(settings)}
	own.setStore(NewStatements(), 1)
	var out Output
	p := preparer{statements: own, s: &server{slot: Primary, status: serverReady, out: &out}}
	for _, name := range []string{"one", "two", "two"} {
		m := own.classify('P', clientMessage(t, "P "+name+" SELECT '"+name+"'"), false)
		own.confirm(m.changeSeq)
		p.ensureStatement(name, m.st)
	}
	want := []string{"P pgproxy_sh SELECT 'one'", "D", "C Spgproxy_sh", "P pgproxy_si SELECT 'two'", "D"}
	if got := decode(slices.Concat(out.Take(nil, nil)...), false); !slices.Equal(got, want) {
		t.Errorf("the server is sent %q", got)
	}
}
