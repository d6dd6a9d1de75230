package packages

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestOtherStopWords gives the standby's host another file of stop words, and then restores it. Both members must keep
// the affected reads, and only those, away from that standby meanwhile.
func TestOtherStopWords(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	h1, h2 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2")
	h1.server()
	h1.run("pgproxy init --yes")
	h2.run(h1.invitation())
	const (
		file   = "/usr/share/postgresql/15/tsearch_data/english.stop"
		read   = "PGPASSWORD=" + password + ` psql -XAt -h 127.0.0.1 -p 9999 -U app app -c "/* pgproxy: standby */ SELECT pg_is_in_recovery()`
		plain  = read + `"`
		search = read + `, to_tsvector('english', 'the cat')"`
	)
	expect := func(searchOnStandby string) {
		t.Helper()
		for _, m := range []*machine{h1, h2} {
			m.awaitOutput(search, "^"+searchOnStandby+".*cat")
			m.awaitOutput(plain, "^t$")
		}
	}
	expect("t")

	h2.run("cp " + file + " /root && echo cat >>" + file)
	for _, m := range []*machine{h1, h2} {
		m.awaitStatus("status names the standby", func(s clusterstatus.Status) error { return s.Shows("results_differ", "h2") })
	}
	h1.awaitOutput("pgproxy check --servers", "h2: this standby .*english.stop")
	expect("f")

	h2.run("cp /root/english.stop " + file)
	expect("t")
}
