package setup

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

func TestProbeInAnyLanguage(t *testing.T) {
	for message, want := range map[string]error{
		"connection requires a valid client certificate":             nil,
		"Verbindung erfordert ein gültiges Client-Zertifikat":        nil,
		"для подключения требуется годный сертификат клиента":        nil,
		`no pg_hba.conf entry for host "::1", user "certificate"`:    errNotAdmitted,
		`в pg_hba.conf нет записи для компьютера "::1"`:              errNotAdmitted,
		"pg_hba.conf lehnt Verbindung ab für Host »::1«, Benutzer …": errNotAdmitted,
	} {
		refusal := pgwire.Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: message, Routine: "ClientAuthentication"}
		f := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write(refusal.Encode(pgwire.SeverityFatal))
		})
		l := login{Login: readiness.Login{User: "pgproxy", Database: "postgres"}, options: "sslmode=disable"}
		if err := l.probe(t.Context(), f.Address); !errors.Is(err, want) {
			t.Errorf("probe after %q = %v, want %v", message, err, want)
		}
	}
}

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
