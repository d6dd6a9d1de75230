package pgconf

import (
	"slices"
	"strings"
	"testing"
)

func TestSecrets(t *testing.T) {
	settings := map[string]string{
		"work_mem": "8MB", "archive_command": "a", "vault.key": "b",
		"primary_conninfo": `host=db-1 password = 'c \' d' passfile=/x stray sslpassword=e port=5432`,
	}
	got := strings.Fields(strings.Join(Secrets(settings, "-c", "restore_command=f", "--ssl-passphrase-command=g", "-cx.y=h", "--port=1"), " "))
	want := strings.Fields(`a b password = 'c \' d' stray sslpassword=e f g h`)
	if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Errorf("Secrets has the words %q, want %q", got, want)
	}
}
