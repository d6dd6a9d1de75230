package importer

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/typo"
)

// TestMistypedFilesQuoteNoSecret checks the errors and the notes, which the import prints and also writes to
// pgproxy.yaml. Each file is read with typos, and also in the place of each other file.
func TestMistypedFilesQuoteNoSecret(t *testing.T) {
	const rule = "host all all all ldap ldapserver=h ldapbasedn=b ldapbinddn=a ldapbindpasswd=zqx\n"
	for main, files := range map[string]map[string]string{
		"pgbouncer.ini": {
			"pgbouncer.ini": "[databases]\na = host=h port=1 password=zqx user=u\nb = host=h user=u password='zqx'\n[pgbouncer]\n" +
				"auth_type = hba\nauth_ldap_options = ldapbindpasswd=zqx\nauth_file = users\nauth_hba_file = hba\nauth_ident_file = ident\n",
			"users": "\"a\" \"zqx\"\n\"b\" \"\"\n", "hba": rule + "host all all all md5\n", "ident": "map system role\n",
		},
		"pgpool.conf": {
			"pgpool.conf": oneServer + "port = 1\nsr_check_password = 'zqx'\nenable_pool_hba = on\nhealth_check_password0 = zqx\nwd_authkey = 'zqx'\n",
			"pool_passwd": "a:TEXTzqx\nb:AESzqx\n", "pool_hba.conf": rule + "host all all all md5\n",
		},
	} {
		if _, err := importFiles(main, files); err != nil {
			t.Fatal(err)
		}
		for name, text := range files {
			versions := typo.Of(text)
			for _, other := range files {
				versions = append(versions, other)
			}
			// A password that needs quotes is taken for further settings.
			versions = append(versions, strings.NewReplacer("=zqx", "=a zqx=b", "= zqx", "= a zqx b").Replace(text))
			for _, version := range versions {
				changed := maps.Clone(files)
				changed[name] = version
				result, err := importFiles(main, changed)
				got := fmt.Sprintln(err)
				if err == nil {
					for _, n := range result.Notes {
						got += n.Short() + "\n"
					}
				}
				for line := range strings.Lines(got) {
					if strings.Contains(line, typo.Secret) {
						t.Errorf("%s is %q: got %q, want no %s", name, version, line, typo.Secret)
					}
				}
			}
		}
	}
}
