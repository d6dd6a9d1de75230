package setup

import (
	"strings"
	"testing"
)

func TestWritableDirectories(t *testing.T) {
	for _, c := range []struct{ data, hba, want string }{
		{"/var/lib/postgresql/99/main", "/etc/postgresql/99/main/pg_hba.conf", "/etc/postgresql"},
		{"/var/lib/pgsql/99/data", "/var/lib/pgsql/99/data/pg_hba.conf", ""},
		{"/usr/local/pgsql99/data", "/usr/local/pgsql99/data/pg_hba.conf", "/usr/local/pgsql99"},
		{"/usr/local/pgsql99/data", "", "/usr/local/pgsql99"},
		{"/usr/local/pgsql99/data", "/etc/pgsql99/pg_hba.conf", "/usr/local/pgsql99 /etc/pgsql99"},
	} {
		if got := strings.Join(writableDirectories(c.data, c.hba), " "); got != c.want {
			t.Errorf("writableDirectories(%q, %q) = %q, want %q", c.data, c.hba, got, c.want)
		}
	}
}
