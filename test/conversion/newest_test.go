package conversion

import (
	"fmt"
	"strings"
	"testing"
)

// TestNewestRemovals checks that the rehearsal finds what PostgreSQL 19 no longer accepts.
func TestNewestRemovals(t *testing.T) {
	h := newHost(t, 19)
	h.replaceOld(18, "18")
	for name, value := range map[string]string{"io_workers": "2", "escape_string_warning": "off", "standard_conforming_strings": "off"} {
		h.sql("postgres", "ALTER SYSTEM SET "+name+" = "+value)
		_, err := h.rehearse()
		h.contains("the refusal", err, "PostgreSQL 19 does not start", strings.Replace(name, "standard_conforming_strings", "non-standard string literals", 1))
		h.Unset = append(h.Unset, name)
	}
	h.sql("postgres", "CREATE EXTENSION btree_gist; CREATE TABLE hosts (a inet); CREATE INDEX addresses ON hosts USING gist (a)")
	_, err := h.rehearse()
	h.contains("the refusal", err, "btree_gist", "public.addresses")
	// This version also converts the owners and privileges of large objects in a new way.
	h.sql("postgres", `DROP TABLE hosts; CREATE ROLE app; SELECT lo_create(7), lo_create(8); ALTER LARGE OBJECT 7 OWNER TO app;
		GRANT SELECT ON LARGE OBJECT 8 TO app; COMMENT ON LARGE OBJECT 8 IS 'shared'`)
	h.agree()
}

// TestNewestNotes checks the notes about the settings whose effect PostgreSQL 19 changes.
func TestNewestNotes(t *testing.T) {
	h := newHost(t, 19)
	check := func(want string) {
		t.Helper()
		f, err := h.Facts(t.Context())
		must(t, err)
		var advice []string
		for _, note := range f.Notes(h.Plan) {
			if _, option, found := strings.Cut(note, "--set "); found {
				advice = append(advice, option)
			}
		}
		h.equal("the advice", fmt.Sprint(advice), want)
	}
	check("[jit=on.]")
	h.run("sh", "-c", `printf 'jit = on\nmax_locks_per_transaction = 100\n' >>data/postgresql.conf; `+h.Old.Bin+"/pg_ctl restart -D data -l server.log")
	check("[max_locks_per_transaction=200.]")
	h.To = 18
	check("[]")
	h.To, h.Set = 19, map[string]string{"max_locks_per_transaction": "150"}
	check("[]")
}
