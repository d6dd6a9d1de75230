package setup

import (
	"os"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

func TestJoinNamesMissingProgram(t *testing.T) {
	s := &host.Server{BinDirectory: t.TempDir(), Owner: hostfs.Owner{UID: os.Geteuid()}}
	if err := checkSharedNeeds(t.Context(), s, pgconf.Needs(map[string]string{"archive_command": "cp %p /wal/%f"})); err != nil {
		t.Errorf("with cp, got %v, want no error", err)
	}
	err := checkSharedNeeds(t.Context(), s, pgconf.Needs(map[string]string{"restore_command": "/opt/no-such-tool /wal/%f %p"}))
	if want := "the program /opt/no-such-tool of restore_command"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error that names %s", err, want)
	}
}
