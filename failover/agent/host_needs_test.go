package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestHostNeeds checks which collations and files the agent reports as unmet. It changes the recorded versions in the
// catalog, which has the same effect as another library on the host.
func TestHostNeeds(t *testing.T) {
	h := newWorld(t, pgtest.Options{}, "none").hosts["h1"]
	a := assemble(h.cfg, Deps{}, t.TempDir())
	a.server.Conn.Allow(t.Context())
	t.Cleanup(a.server.Conn.Shutdown)
	expect := func(database, change string, want ...string) {
		t.Helper()
		if err := h.server.Exec(t.Context(), database, change); err != nil {
			t.Fatal(err)
		}
		if _, _, err := a.extensions.check(t.Context(), a.server.Conn, 0, describeDatabases); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, n := range *a.extensions.unmet.Load() {
			got = append(got, strings.Replace(n.Name()+": "+n.State(), "version "+n.Actual+" ", "", 1))
		}
		if !slices.Equal(got, want) {
			t.Fatalf("after %s\nthe unmet needs are %q, want %q", change, got, want)
		}
	}
	refresh := func() string { return (*a.extensions.unmet.Load())[0].RefreshSQL() }

	if _, _, err := a.extensions.check(t.Context(), a.server.Conn, 0, 1); err != nil || a.extensions.checked.Load() {
		t.Fatalf("after one of several databases, checked is %t, %v; want false", a.extensions.checked.Load(), err)
	}
	expect("postgres", "CREATE DATABASE own TEMPLATE template0 ENCODING UTF8")
	if !a.extensions.checked.Load() {
		t.Fatal("after all databases, checked is false, want true")
	}
	expect("own", `CREATE COLLATION "My order" (provider = icu, locale = 'de'); UPDATE pg_collation SET collversion = '1.0' WHERE collprovider = 'i';
		CREATE TABLE plain (name text COLLATE "C" PRIMARY KEY)`)
	expect("own", `CREATE INDEX ON plain (lower(name COLLATE "My order"))`, `the collation public."My order" of database own: instead of 1.0`)
	// A periodic check notices the repair before the usual interval has passed.
	if err := h.server.Exec(t.Context(), "own", refresh()); err != nil {
		t.Fatal(err)
	}
	own := a.extensions.mu.databases["own"]
	own.at = own.at.Add(-unmetInterval)
	a.extensions.mu.databases["own"] = own
	if _, _, err := a.extensions.check(t.Context(), a.server.Conn, extensionsInterval, 1); err != nil || len(*a.extensions.unmet.Load()) > 0 {
		t.Fatalf("after the repair, the unmet needs are %v, %v; want none", *a.extensions.unmet.Load(), err)
	}

	// A user's names are not run as SQL, and a user's version does not inflate the report.
	const name = `"C""; SELECT 1/0; --"`
	expect("own", "CREATE COLLATION "+name+" (provider = icu, locale = 'de', version = '"+strings.Repeat("9", 5000)+"'); CREATE TABLE odd (name text COLLATE "+name+")",
		"the collation public."+name+" of database own: instead of "+strings.Repeat("9", 50))
	expect("own", refresh())

	expect("own", `CREATE COLLATION gone (locale = 'C'); CREATE TABLE other (name text COLLATE gone);
		UPDATE pg_collation SET collcollate = 'xx_XX.UTF-8', collctype = 'xx_XX.UTF-8' WHERE collname = 'gone'`,
		"the collation public.gone of database own: missing (locale xx_XX.UTF-8)")
	expect("own", `DROP TABLE other; CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple, STOPWORDS = english);
		CREATE FUNCTION handler() RETURNS language_handler LANGUAGE c AS '$libdir/plpgsql', 'plpgsql_call_handler'`)
	if files := *a.extensions.dictionaries.Load(); files["english.stop"] == "" || files["english.stop"] == files["german.stop"] {
		t.Errorf("the dictionaries are %v, want different checksums for english.stop and german.stop", files)
	}
	expect("own", `UPDATE pg_ts_dict SET dictinitoption = 'stopwords = ''nosuch''' WHERE dictname = 'words';
		UPDATE pg_proc SET probin = '$libdir/nosuch' WHERE proname = 'handler'`,
		"the file $libdir/nosuch of database own: missing", "the file nosuch.stop of database own: missing")
	expect("own", "DROP TEXT SEARCH DICTIONARY words; DROP FUNCTION handler")

	if binaries(t).Major >= 15 { // the first version that records the version of the default collation
		expect("postgres", "CREATE DATABASE shop TEMPLATE template0 ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE 'de'")
		expect("postgres", "UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'shop'")
		expect("shop", "CREATE TABLE users (name text PRIMARY KEY)", "the default collation of database shop: instead of 1.0")
		expect("shop", refresh())
	} else { // C.utf8 has no version, so the server refuses the collation that stands for the default one
		expect("own", `DELETE FROM pg_collation WHERE collcollate ~* '^C.utf-?8$'; CREATE COLLATION imported (locale = 'C.utf8');
			UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'imported'; UPDATE pg_database SET datcollate = 'C.UTF-8' WHERE datname = 'own'`)
		expect("own", "CREATE TABLE users (name text PRIMARY KEY)", "the collation public.imported of database own: missing (locale C.utf8)")
	}
	expect("postgres", "UPDATE pg_database SET datcollate = 'xx_XX.UTF-8' WHERE datname = 'own'", "the default collation of database own: missing")
}

func TestDictionaryChecksums(t *testing.T) {
	var files dictionaryFiles
	path := filepath.Join(t.TempDir(), "own.syn")
	sum := func() string { return files.checksums([]string{path})["own.syn"] }
	if got := sum(); got != cluster.FileMissing {
		t.Errorf("the checksum of a missing file is %q, want %q", got, cluster.FileMissing)
	}
	var sums []string
	for _, text := range []string{"a b", "a bc", "a b"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		sums = append(sums, sum(), sum())
	}
	if want := []string{sums[0], sums[0], sums[2], sums[2], sums[0], sums[0]}; !slices.Equal(sums, want) || sums[0] == sums[2] {
		t.Errorf("the checksums are %q, want them to follow the contents", sums)
	}
}

// TestOwnerProvokesNoSystemError checks the login whose system error leads to a switchover (S4).
func TestOwnerProvokesNoSystemError(t *testing.T) {
	h := newWorld(t, pgtest.Options{}, "none").hosts["h1"]
	a := assemble(h.cfg, Deps{}, t.TempDir())
	for _, tt := range []struct{ setting, want string }{
		{"local_preload_libraries", "00000"},
		{"session_preload_libraries", "58P01"}, // only a superuser can set it
	} {
		if err := h.server.Exec(t.Context(), "template1", "ALTER DATABASE postgres SET "+tt.setting+" = nosuch"); err != nil {
			t.Fatal(err)
		}
		if got := a.tryLogin(t.Context()); got != tt.want {
			t.Errorf("with a missing library in %s, the SQLSTATE is %q, want %q", tt.setting, got, tt.want)
		}
	}
}
