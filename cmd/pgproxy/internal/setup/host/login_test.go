package host

import (
	"errors"
	"net"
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
		`no pg_hba.conf entry for host "::1", user "certificate"`:    ErrNotAdmitted,
		`в pg_hba.conf нет записи для компьютера "::1"`:              ErrNotAdmitted,
		"pg_hba.conf lehnt Verbindung ab für Host »::1«, Benutzer …": ErrNotAdmitted,
	} {
		refusal := pgwire.Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: message, Routine: "ClientAuthentication"}
		f := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write(refusal.Encode(pgwire.SeverityFatal))
		})
		l := Login{Login: readiness.Login{User: "pgproxy", Database: "postgres"}, Options: "sslmode=disable"}
		if err := l.Probe(t.Context(), f.Address); !errors.Is(err, want) {
			t.Errorf("probe after %q = %v, want %v", message, err, want)
		}
	}
}
