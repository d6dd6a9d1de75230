package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFailedStartInAnyLanguage(t *testing.T) {
	for _, c := range []struct{ locale, log, want string }{
		{"en_US.UTF-8", "1 LOG:  starting\n1 FATAL:  no memory\n", "\nFATAL:  no memory"},
		{"C", "postgres: a library is missing\n", "\npostgres: a library is missing"},
		{"de_DE.UTF-8", "1 LOG:  ungültiger Wert\n1 FATAL:  Datei enthält Fehler\n", "\n1 LOG:  ungültiger Wert\n1 FATAL:  Datei enthält Fehler"},
		{
			"ru_RU.UTF-8", "1 ВАЖНО:  нет памяти\n" + strings.Repeat("2 ВАЖНО:  система запускается\n", 50),
			"\n1 ВАЖНО:  нет памяти\n2 ВАЖНО:  система запускается",
		},
	} {
		dir := t.TempDir()
		s := &Server{DataDirectory: dir, ConfigFile: filepath.Join(dir, "postgresql.conf")}
		if err := os.WriteFile(s.ConfigFile, []byte("lc_messages = '"+c.locale+"'\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		logged := s.watchLogs(t.Context())
		if err := os.WriteFile(s.startLog(), []byte(c.log), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := logged(); got != c.want {
			t.Errorf("%s: got %q, want %q", c.locale, got, c.want)
		}
	}
}

func TestServerErrors(t *testing.T) {
	const log = "1 LOG:  starting\n2 FATAL:  the database system is starting up\n3 FATAL:  files are incompatible\n3 DETAIL:  Version 15.\n4 LOG:  shut down\n"
	if got, want := ServerErrors(log), "\nFATAL:  files are incompatible\n3 DETAIL:  Version 15."; got != want {
		t.Errorf("ServerErrors() = %q, want %q", got, want)
	}
}
