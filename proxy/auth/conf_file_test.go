package auth

import (
	"fmt"
	"strings"
	"testing"
)

func TestFilesAreLimited(t *testing.T) {
	files := map[string]string{"n9": "", "words": strings.Repeat("a ", 100_000), "large": "#" + strings.Repeat("x", 3<<20), "self": "@self"}
	for i := range 9 {
		files[fmt.Sprint("n", i)] = strings.Repeat(fmt.Sprintf("include n%d\n", i+1), 20)
	}
	for i := range 12 {
		files[fmt.Sprint("deep", i)] = fmt.Sprint("include deep", i+1)
		files[fmt.Sprintf("d/%d.conf", i)] = "include_dir ."
	}
	for _, tt := range []struct {
		text, want string
		lines      int
	}{
		{"include_dir d", "in a loop", 1},
		{"local @self all md5", "in a loop", 1},
		{"include deep0", "more than 10 levels deep", 1},
		{"include n0", "more than 100000 files", 1},
		{strings.Repeat("include large\n", 6), "bytes in total", 1},
		{strings.Repeat("local @words all md5\n", 6), "more than 500000 words", 1},
		{strings.Repeat("local a a md5\n", maxConfRules+1), "more than 50000 entries", 1},
		{"local /" + strings.Repeat("a{1000}", 1000) + " all md5", "more than 32 MB", 1},
		{"host a a all ldap ldapsearchfilter=" + strings.Repeat("(!", 5000), "longer than 4096 bytes", 1},
		{"local all all " + strings.Repeat("x", 1<<20), "invalid authentication method", 1},
		{strings.Repeat("x\n", 1000), "more than 50 errors", 51},
	} {
		_, err := parseHBA(strings.NewReader(tt.text), "conf/hba", filesIn(files))
		if got := fmt.Sprint(err); !strings.Contains(got, tt.want) || strings.Count(got, "\n")+1 != tt.lines || len(got) > 700*tt.lines {
			t.Errorf("%.40q: got %.300s, want %d lines with %q", tt.text, got, tt.lines, tt.want)
		}
	}
}

// TestErrorsQuoteNoSecret checks that no error reveals a secret, for combinations of mistyped secrets and
// mistyped rules.
func TestErrorsQuoteNoSecret(t *testing.T) {
	const ldap = "host all all all ldap ldapserver=a ldapbasedn=dc=x "
	values := []string{
		"ZQX", "“ZQX”", `"ZQX`, "a ZQX", "a,ZQX", "a ZQX=ZQX", "a\u00a0ZQX", " ZQX", "\\\nZQX", "a,@ZQX", "a,/(ZQX", "a ldapport=ZQX", "a ldapZQX=1",
		"a clientcert=ZQX", "ZQX/33", "a ldapurl=ZQX:%", "a ldapsearchfilter=(ZQX", "a\nZQX", "a\n“ZQX”",
	}
	failed := 0
	for _, before := range []string{"", "include ", "include_dir ", "host ", "host all ", "host all all ", "host all all 10.0.0.1 ", "host all all all ", "hostssl all all all md5 ", ldap, ldap + "ldapurl="} {
		for _, name := range []string{"ldapbindpasswd=", "ldapbindpasswd ", "ldapbindpasswd", "LDAPBindPasswd=", "ldapbinpaswd=", "radiussecrets=", "password="} {
			if strings.HasSuffix(before, "=") && name == "ldapbinpaswd=" {
				continue // nothing in this token marks it as a secret
			}
			for _, value := range values {
				text := before + name + value
				files := filesIn(map[string]string{"inner": text})
				_, hba := parseHBA(strings.NewReader(text), "conf/hba", files)
				_, included := parseHBA(strings.NewReader("include inner"), "conf/hba", files)
				errs := []error{hba, included}
				if !strings.Contains(value, "a\n") { // in an ident file or a list, each line is a separate entry
					_, listed := parseHBA(strings.NewReader(ldap+"@inner"), "conf/hba", files)
					_, ident := parseIdentMap(strings.NewReader(text), "conf/ident", files)
					errs = append(errs, listed, ident)
				}
				if got := fmt.Sprint(errs); strings.Contains(got, "ZQX") {
					t.Errorf("%q: %s", text, got)
				}
				if hba != nil {
					failed++
				}
			}
		}
	}
	if failed < 1000 {
		t.Errorf("only %d lines were refused", failed)
	}
	for _, text := range []string{"*:*:*:app:ZQX", "localhost:5432:*:app:ZQX", ldap + "ZQX", ldap + "ldapurl=ldap://cn:ZQX@a:x/", ldap + `ldapbinddn="cn=a ldapbindpasswd=ZQX"`} {
		if _, err := ParseHBA(strings.NewReader(text), "hba"); err == nil || strings.Contains(err.Error(), "ZQX") {
			t.Errorf("%q: %v", text, err)
		}
	}
	if _, err := ParseHBA(strings.NewReader(ldap+"ldapport=x ldapbindpasswd=ZQX"), "hba"); err == nil || !strings.Contains(err.Error(), `"x"`) {
		t.Errorf("a value in front of the secret is not quoted: %v", err)
	}
}
