package lb

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestSteps(t *testing.T) {
	for _, c := range []struct {
		sql  string
		want []string
	}{
		{"SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;", []string{"UNLISTEN *: unpin", "RESET ALL: reset-all"}},
		{"SET a = ';'; SELECT ';' AS \";\" /* ; */ -- ;\n; ; RESET \"A\".b", []string{"SET a = ';': set a", "RESET \"A\".b: set to-default a.b"}},
		{"SET LOCAL a = 1; SET TIME ZONE LOCAL; SET TRANSACTION READ ONLY; SELECT 1", []string{"SET TIME ZONE LOCAL: set to-default timezone"}},
		{
			"SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY, DEFERRABLE; LISTEN a",
			[]string{"SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY, DEFERRABLE: set default_transaction_read_only default_transaction_deferrable", "LISTEN a: listen"},
		},
		{"SET a = E'\\';'; SET b = $$;$$; SELECT 1", []string{"SET a = E'\\';': set a", "SET b = $$;$$: set b"}},
		{"SELECT 1; SELECT 2", nil},
		{";", nil},
		{"", nil},
	} {
		var got []string
		for _, s := range Steps([]byte(c.sql)) {
			got = append(got, strings.TrimSpace(fmt.Sprintf("%s: %s %s", s.SQL, s.Effects, strings.Join(s.Settings, " "))))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s\n got %q\nwant %q", c.sql, got, c.want)
		}
	}
}

// TestChannel checks that a channel name is reported as the server would store it, or not at all.
func TestChannel(t *testing.T) {
	for _, c := range []struct{ sql, want string }{
		{"LISTEN Jobs", "jobs"},
		{`LISTEN "Größe ""a""; b"`, `Größe "a"; b`},
		{"/* a */ UNLISTEN a", "a"},
		{"UNLISTEN *", "*"},
		{"LISTEN Größe", ""},
		{"LISTEN a b", ""},
		{"LISTEN " + strings.Repeat("a", 70), strings.Repeat("a", 63)},
	} {
		if steps := Steps([]byte(c.sql)); len(steps) != 1 || steps[0].Name != c.want {
			t.Errorf("%s: %+v, want the name %q", c.sql, steps, c.want)
		}
	}
}
