package lb

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/sqltext"
)

func TestWithoutComments(t *testing.T) {
	for sql, want := range map[string]string{
		"SET/* a /* b */ c */x = 1 -- d\n;": "SET x = 1  \n;",
		`SELECT '/* a */', "--", $$--$$`:    `SELECT '/* a */', "--", $$--$$`,
		`/* \' */ SELECT 'a\' /* b */ '`:    `  SELECT 'a\' /* b */ '`,
		"SELECT E'\x95\\\\' /* b */ '":      "SELECT E'\x95\\\\' /* b */ '",
		"/* a */ SELECT /* cut":             "  SELECT /* cut",
	} {
		if got := WithoutComments([]byte(sql)); string(got) != want {
			t.Errorf("WithoutComments(%q) = %q, want %q", sql, got, want)
		}
	}
}

// TestOnlyTokensDecide checks that comments, case and spacing do not change the verdict for any line of the
// test data.
func TestOnlyTokensDecide(t *testing.T) {
	files, err := filepath.Glob("testdata/c*/*")
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files: %v", len(files), err)
	}
	c, err := NewClassifier(Default())
	if err != nil {
		t.Fatal(err)
	}
	catalog := testCatalog()
	verdict := func(sql string) *Verdict {
		settings := LexSettings{StandardConformingStrings: true, SafeEncoding: true}
		return c.Classify(catalog, settings, []byte(sql), new(Scratch)).UnderIsolation("serializable", []byte(sql))
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for sql := range strings.SplitSeq(string(text), "\n") {
			for seed := range uint64(4) {
				varied := sqltext.Vary(sql, seed)
				if got, want := verdict(varied), verdict(sql); !reflect.DeepEqual(got, want) {
					t.Fatalf("verdict for %q = %+v, want that for %q: %+v", varied, got, sql, want)
				}
			}
		}
	}
}
