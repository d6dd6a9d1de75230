package importer

import (
	"strings"
	"testing"
)

// TestPasswordLists checks that line ends, lines of blanks and an empty name do not change the imported users.
func TestPasswordLists(t *testing.T) {
	for _, end := range []string{"\r", "\r\n", "\n \t\n"} {
		files := map[string]string{
			"pgbouncer.ini": "[databases]\na =\n[pgbouncer]\nauth_file = userlist.txt",
			"userlist.txt":  strings.Join([]string{"; comment", `"" "z"`, `"a" "x"`, `"b" "y"`, ""}, end),
			"pgpool.conf":   oneServer,
			"pool_passwd":   strings.Join([]string{"# comment", "a:TEXTx", "b:TEXTy", ""}, end),
		}
		for _, name := range []string{"pgbouncer.ini", "pgpool.conf"} {
			result, _ := read(t, name, files)
			const want = "\"a\" \"x\"\n\"b\" \"y\"\n"
			if _, got, _ := strings.Cut(file(result, usersFile), "\n"); got != want {
				t.Errorf("%s with %q: the users are %q, want %q", name, end, got, want)
			}
			if got := hasNote(result, Unsupported, "bare CR"); got != (end == "\r") {
				t.Errorf("%s with %q: note on bare CR = %v, want %v", name, end, got, !got)
			}
		}
	}
}

// TestPgpoolDoubleQuotes checks that a switch in double quotes is on, as in pgpool-II, and that a password in double
// quotes is not reported as an unknown parameter.
func TestPgpoolDoubleQuotes(t *testing.T) {
	result, all := read(t, "pgpool.conf", map[string]string{"pgpool.conf": oneServer + "load_balance_mode = \"OFF\"\nsr_check_password = \"pencil\""})
	if mode := all[0].Balance.Mode; mode != "statement" || !hasNote(result, Unsupported, "double quotes") {
		t.Errorf("balance.mode = %s with the notes %v, want statement and a note on the quotes", mode, result.Notes)
	}
	if text := file(result, configFile); strings.Contains(text, "pencil") {
		t.Errorf("pgproxy.yaml shows the password:\n%s", text)
	}
}
