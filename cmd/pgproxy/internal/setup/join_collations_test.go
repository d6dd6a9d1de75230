package setup

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestCollationNotes(t *testing.T) {
	ctx := t.Context()
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	s := &host.Server{BinDirectory: bin.Dir, Owner: hostfs.Owner{UID: os.Geteuid(), GID: os.Getegid()}}
	if user := bin.Credential(); user != nil {
		s.Owner = hostfs.Owner{UID: int(user.Uid), GID: int(user.Gid)}
	}
	icu, err := pgtest.StartCluster(t, pgtest.Options{}).Primary().QueryValue(ctx, "postgres", "SELECT collversion FROM pg_collation WHERE collname = 'sv-x-icu'")
	if err != nil {
		t.Fatal(err)
	}
	libc, err := hostfs.Execute(exec.CommandContext(ctx, "getconf", "GNU_LIBC_VERSION"))
	if err != nil {
		t.Fatal(err)
	}
	libc = strings.TrimPrefix(libc, "glibc ")

	same := []invite.Collation{{ICU: true, Locale: "sv", Version: icu}, {Locale: "de_DE.ISO-8859-1", Version: libc}, {Locale: "it's\n; odd", Version: libc}}
	if got := collationNotes(ctx, s, same); len(got) > 0 {
		t.Errorf("with equal versions, the notes are %q, want none", got)
	}
	got := collationNotes(ctx, s, append(same, invite.Collation{ICU: true, Locale: "sv", Version: "58.0"}, invite.Collation{Locale: "en_US.UTF-8", Version: "2.17"}))
	want := []string{
		fmt.Sprintf(`This host's ICU has version %q of the collation "sv", but the primary's indexes were built with version "58.0".`, icu),
		fmt.Sprintf(`This host's C library has version %q of the collation "en_US.UTF-8", but the primary's indexes were built with version "2.17".`, libc),
	}
	if len(got) != 3 || !slices.Equal(got[:2], want) || !strings.Contains(got[2], "Upgrading the operating system") {
		t.Errorf("with other versions, the notes are %q, want %q and the remedy", got, want)
	}

	s.BinDirectory = t.TempDir()
	if got := collationNotes(ctx, s, nil); len(got) > 0 {
		t.Errorf("without collations and programs, the notes are %q, want none", got)
	}
	if got := collationNotes(ctx, s, same); len(got) != 1 || !strings.Contains(got[0], "could not be read") {
		t.Errorf("without initdb, the notes are %q, want one about the error", got)
	}
}
