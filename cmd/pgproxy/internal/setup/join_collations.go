package setup

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// collationNotes returns the notes for the plan if this host has other versions of the primary's collations. That is no
// reason to refuse the host, because adding newer hosts is a way to upgrade the operating system.
func collationNotes(ctx context.Context, s *host.Server, used []invite.Collation) (notes []string) {
	if len(used) == 0 {
		return nil
	}
	var versions []string
	err := dialog.During(ctx, "reading this host's collation versions", func() (err error) {
		versions, err = collationVersions(ctx, s, used)
		return err
	})
	if err != nil {
		return []string{fmt.Sprintf("This host's collation versions could not be read: %v\nAfter the join, pgproxy status reports a difference.", err)}
	}
	for i, c := range used {
		if versions[i] == c.Version {
			continue
		}
		provider := "C library"
		if c.ICU {
			provider = "ICU"
		}
		notes = append(notes, fmt.Sprintf("This host's %s has version %q of the collation %q, but the primary's indexes were built with version %q.",
			provider, cmp.Or(versions[i], "unknown"), c.Locale, c.Version))
	}
	if len(notes) == 0 {
		return nil
	}
	return append(notes, "This host may sort text in another order, so its queries can miss rows, and a failover prefers another standby.\n"+
		`Install the same operating system as on the primary's host, or follow "Upgrading the operating system" in the manual.`)
}

// collationVersions returns this host's version of each collation, or "" if it has none. Only PostgreSQL knows how it
// derives a version, so a server in single-user mode computes them in a temporary cluster.
func collationVersions(ctx context.Context, s *host.Server, all []invite.Collation) ([]string, error) {
	dir, err := hostfs.Execute(s.Owner.Command(ctx, "mktemp", "-d", "-t", "pgproxy-collations.XXXXXX"))
	if err != nil {
		return nil, err
	}
	defer s.Owner.Discard(dir)
	initdb := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "initdb"), "-D", dir, "--no-sync", "--wal-segsize=1", "--locale=C", "--encoding=UTF8", "--auth=reject")
	if _, err := hostfs.Execute(initdb); err != nil {
		return nil, err
	}
	var script strings.Builder
	for i, c := range all {
		// Escape every byte, because a database user may have chosen the locale, and a line break ends a statement.
		var locale string
		for _, b := range []byte(c.Locale) {
			locale += fmt.Sprintf(`\x%02x`, b)
		}
		if c.ICU {
			fmt.Fprintf(&script, "CREATE COLLATION c%d (provider = icu, locale = E'%s')\n", i, locale)
		} else { // CREATE COLLATION would refuse a locale whose encoding is not UTF-8.
			fmt.Fprintf(&script, "CREATE COLLATION c%d (locale = 'C'); UPDATE pg_collation SET collcollate = E'%s' WHERE collname = 'c%[1]d'\n", i, locale)
		}
		fmt.Fprintf(&script, "SELECT coalesce(pg_collation_actual_version('c%d'::regcollation), '')\n", i)
	}
	server := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "postgres"), "--single", "-F", "-D", dir, "-c", "exit_on_error=on", "postgres")
	server.Stdin = strings.NewReader(script.String())
	out, err := hostfs.Execute(server)
	if err != nil {
		return nil, err
	}
	var versions []string
	for _, row := range singleUserRow.FindAllStringSubmatch(out, -1) {
		versions = append(versions, row[1])
	}
	if len(versions) != len(all) {
		return nil, fmt.Errorf("the server returned %d versions for %d collations", len(versions), len(all))
	}
	return versions, nil
}
