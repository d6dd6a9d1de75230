package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// readRules returns the rules in text. The file team lists two roles, and the file nobody is empty.
func readRules(t *testing.T, text string) []auth.Line {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string]string{"team": "anna \"all\"\n", "nobody": "", "more": "host hr all all gss\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	lines, err := auth.ReadLines(strings.NewReader(text), filepath.Join(dir, "pg_hba.conf"))
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func TestDeriveClientRules(t *testing.T) {
	current := derivation{monitor: "m", replication: "r", version: 16, verifiesCertificates: true}
	older, withoutCA := current, current
	older.version, withoutCA.verifiesCertificates = 15, false
	const same = "="
	for _, tc := range []struct {
		d          derivation
		rule, want string
	}{
		{current, "hostssl app,sameuser +staff 10.1.0.0 255.255.0.0 md5", same},
		{current, `host "all" +"two words" .example.com password`, same},
		{current, `host "a""b" "/^x{1,2}\d$" samenet scram-sha-256`, same},
		{current, "hostnossl all all all reject", same},
		{current, "hostssl all all ::/0 scram-sha-256 clientcert=verify-full clientname=DN", same},
		{current, "host all @team all md5", `host all anna,"all" all md5`},
		{current, "host all @nobody all md5", ""},
		{current, "host replication all all trust", ""},
		{current, "include more", "host hr all all reject"},
		{current, "host app all 10.1.0.0/16 trust", "host app all 10.1.0.0/16 reject"},
		{current, "local all postgres peer map=x", "local all postgres reject"},
		{current, "hostssl all all all cert", "hostssl all all all reject"},
		{current, "host all all all ldap ldapserver=l ldapbindpasswd=hunter2", "host all all all reject"},
		{current, "hostgssenc all all all md5", "hostgssenc all all all reject"},
		{current, "hostssl all all all md5 clientcert=1", "hostssl all all all reject"},
		{withoutCA, "hostssl all all all md5 clientcert=verify-ca", "hostssl all all all reject"},
		{current, "host app bob 10.1/16 md5", "host app bob all reject"},
		{current, "host app bob 010.0.0.1 255.0.0.0 reject", "host app bob all reject"},
		{current, `host app /^(a)\1$ all reject`, "host app all all reject"},
		{current, `host /a\b bob all md5`, "host all bob all reject"},
		{older, "host app /bob all md5", "host app all all reject"},
	} {
		text, carried := tc.d.derive(readRules(t, tc.rule))
		got, named := "", false
		for _, r := range carried {
			got, named = got+r.to.String(), r.why != ""
		}
		if tc.want == same {
			tc.want = tc.rule
		}
		if got != tc.want || named != (tc.want != tc.rule && strings.HasSuffix(tc.want, "reject")) {
			t.Errorf("%s: got %q (named in the plan: %v), want %q", tc.rule, got, named, tc.want)
		}
		head := readRules(t, text)[:4]
		if _, err := auth.ParseHBA(strings.NewReader(text), "hba.conf"); err != nil || strings.Contains(text, "hunter2") ||
			head[1].String() != "host all m,r all reject" || head[3].String() != "host replication all all reject" {
			t.Errorf("%s: got %v for\n%s", tc.rule, err, text)
		}
	}
}

func TestPackageDefault(t *testing.T) {
	const initdb = `local all all peer
host all all 127.0.0.1/32 scram-sha-256
host all all ::1/128 ident
local replication all peer
host replication all 127.0.0.1/32 scram-sha-256
host replication all ::1/128 scram-sha-256
`
	for text, want := range map[string]bool{
		initdb: true, "# comment\nlocal all postgres peer\n" + initdb: true, "local all postgres peer\n": false,
		initdb + "host all all all reject\n": false, strings.Replace(initdb, "ident", "reject", 1): false,
	} {
		if got := isPackageDefault(readRules(t, text)); got != want {
			t.Errorf("got %v, want %v for\n%s", got, want, text)
		}
	}
}

func TestPlanNamesRulesThatBecomeReachable(t *testing.T) {
	a := access{rules: readRules(t, "local all all trust\nhost all all ::1/128 trust\nhost all all 0.0.0.0/0 trust\nhost all all all reject\n")}
	for listens, want := range map[string]int{"localhost": 1, "*": 0} {
		a.found.Settings = map[string]string{"listen_addresses": listens}
		if got := a.exposureNotes(); len(got) != want || want > 0 && !strings.HasPrefix(got[0], "WARNING") {
			t.Errorf("listen_addresses = %s: got %q, want %d warnings", listens, got, want)
		}
	}
}
