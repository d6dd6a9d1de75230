package lb_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

// proven formats the catalog-derived fields of a verdict as they appear in testdata/closure.
func proven(v *lb.Verdict) string {
	var words []string
	for _, w := range []struct {
		name string
		is   bool
	}{
		{"read", v.Read},
		{"inner-read", v.Inner},
		{"quiet", v.Quiet && !v.Read},
		{"unknown", v.Unknown},
		{"clean", v.Clean},
		{"no-nextval", v.Clean && v.NoNextval},
		{"NEEDS-CURRVAL", v.Clean && !v.NoCurrval},
		{"clock", v.Clock},
		{"folds", v.Read && v.Folds},
		{"partitions", v.Read && v.Partitions},
		{"keyed", v.Keyed},
		{"reads-any-table", !v.Unknown && v.Read && !v.Reads.Known},
	} {
		if w.is {
			words = append(words, w.name)
		}
	}
	if v.Asks {
		words = append(words, "asks("+strings.Join(v.AskedSettings, " ")+")")
	}
	out := strings.Join(words, " ")
	if v.Effects != 0 {
		out += " | " + v.Effects.String()
	}
	if !v.Read {
		out += " | " + v.Why
	}
	return out
}

// conditions lists the custom settings that the session must determine for sql to be a read.
func conditions(v *lb.Verdict, sql string) string {
	direct, ok := lb.SettingsRead([]byte(sql), lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
	if v.Conditions == nil || v.Conditions.InText && !ok {
		return fmt.Sprint("read: ", v.Read)
	}
	out := fmt.Sprint("read: ", v.Read, ", with")
	for _, read := range append(direct, v.Conditions.Settings...) {
		if out += " " + read.Name; read.OrNull {
			out += "?"
		}
	}
	return fmt.Sprint(out, ": ", v.Conditions.Met.Read)
}

// TestClosure runs the scripts in testdata/closure, which create objects on a real server and check the
// verdicts for statements that use them.
func TestClosure(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	r := newReader(t, server)
	classify := classifier(t)
	var catalog *lb.Catalog
	datadriven.Walk(t, "testdata/closure", func(t *testing.T, path string) {
		if err := server.Exec(t.Context(), "postgres", "DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT ALL ON SCHEMA public TO public"); err != nil {
			t.Fatal(err)
		}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var out strings.Builder
			switch d.Cmd {
			case "exec":
				if err := server.Exec(t.Context(), "postgres", d.Input); err != nil {
					return err.Error()
				}
				catalog = r.catalog(t)
			case "traits":
				fmt.Fprintf(&out, "%+v\n", catalog.Traits())
			case "prove":
				for text := range strings.SplitSeq(d.Input, "\n") {
					fmt.Fprintln(&out, proven(classify(catalog, text)))
				}
			case "conditions":
				for text := range strings.SplitSeq(d.Input, "\n") {
					fmt.Fprintln(&out, conditions(classify(catalog, text), text))
				}
			default:
				d.Fatalf(t, "unknown command %s", d.Cmd)
			}
			return out.String()
		})
	})
}
