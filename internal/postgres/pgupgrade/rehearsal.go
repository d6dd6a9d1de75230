package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// A Forecast is the result of the rehearsal on a primary.
type Forecast struct {
	Pause     time.Duration // how long Link and Verify will take
	Remaining []string      // the work that the upgrade leaves to the operator
}

// Rehearse proves that the new version starts with its configuration and has the server's libraries. On a primary it
// also runs pg_upgrade --check, and converts the schema, because that check misses some failures. The live server is
// only read.
//
// pg_upgrade cannot convert a running server. The pause is therefore measured in two parts: pg_upgrade converts an empty
// cluster, and the result then receives the live server's schema and large objects.
func (h *Host) Rehearse(ctx context.Context, f *Facts) (result Forecast, err error) {
	from, to := h.old().in(filepath.Join(h.rehearsal(), "old")), h.converted().in(filepath.Join(h.rehearsal(), "new"))
	if err := h.ClearRehearsal(ctx); err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, h.ClearRehearsal(context.WithoutCancel(ctx))) }()

	h.Progress(fmt.Sprint("starting PostgreSQL ", h.To, " with the new configuration"))
	if err := to.create(ctx, f, ""); err != nil {
		return result, err
	}
	err = to.while(ctx, small, func() error { return errors.Join(h.checkSocket(ctx, to), h.checkLibraries(ctx, f, to)) })
	if err != nil || !f.Primary {
		return result, err
	}
	h.Progress("running pg_upgrade --check")
	if err := h.pgUpgrade(ctx, h.old(), to, "--check", "--retain", "-p", fmt.Sprint(h.Live.Port)); err != nil {
		return result, err
	}
	warnings := upgradeWarnings(to.Data)
	if err := errors.Join(os.RemoveAll(filepath.Join(to.Data, outputDirectory)), from.create(ctx, f, "")); err != nil {
		return result, err
	}

	h.Progress("upgrading a copy of the schema")
	began := time.Now()
	if err := h.link(ctx, from, to, small); err != nil {
		return result, err
	}
	if err := to.copySchema(ctx, f); err != nil {
		return result, err
	}
	if _, _, err := h.verify(ctx, to, small); err != nil {
		return result, err
	}
	result.Pause = time.Since(began)

	err = to.while(ctx, small, func() (err error) { result.Remaining, err = h.remaining(ctx, f, to); return err })
	for _, text := range warnings {
		result.Remaining = append(result.Remaining, "heed this warning of pg_upgrade: "+text)
	}
	return result, err
}

// ClearRehearsal removes what an interrupted rehearsal has left, including its servers.
func (h *Host) ClearRehearsal(ctx context.Context) error {
	for _, name := range []string{"old", "new"} {
		if err := h.Stop(ctx, filepath.Join(h.rehearsal(), name)); err != nil {
			return err
		}
	}
	return os.RemoveAll(h.rehearsal())
}

// checkSocket returns an error if the agent would not find the new version, because the configuration names no socket
// directory and the two builds have different defaults. s is a running private server.
func (h *Host) checkSocket(ctx context.Context, s server) error {
	const sql = "SELECT boot_val, source FROM pg_settings WHERE name = 'unix_socket_directories'"
	old, err := query(ctx, h.live(), sql)
	next, nextErr := s.query(ctx, sql)
	if err = errors.Join(err, nextErr); err != nil || old[0][1] != "default" || !filepath.IsAbs(h.Live.Host) {
		return err
	}
	for dir := range strings.SplitSeq(next[0][0], ",") {
		if strings.TrimPrefix(strings.TrimSpace(dir), "/var") == strings.TrimPrefix(h.Live.Host, "/var") {
			return nil
		}
	}
	return fmt.Errorf("PostgreSQL %d would have its socket in %s; add unix_socket_directories = '%s' to %s, and run pgproxy upgrade prepare again",
		h.To, next[0][0], old[0][0], h.Old.Config)
}

// librariesQuery returns the libraries of a database's functions, each with one object that uses it.
const librariesQuery = `SELECT DISTINCT ON (probin) probin, coalesce('the extension ' || extname, 'the function ' || p.oid::regprocedure)
	FROM pg_proc p LEFT JOIN pg_depend ON classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e' LEFT JOIN pg_extension e ON e.oid = refobjid
	WHERE prolang = 13 AND probin IS NOT NULL AND p.oid >= 16384 ORDER BY 1, 2`

// checkLibraries returns an error if the running private server s cannot load a library of the live one. pg_upgrade has
// the same check, but does not run on a standby.
func (h *Host) checkLibraries(ctx context.Context, f *Facts, s server) error {
	var checked []string
	for _, database := range f.Databases {
		used, err := query(ctx, inDatabase(h.live(), database), librariesQuery)
		if err != nil {
			return fmt.Errorf("query the database %s: %w", database, err)
		}
		for _, row := range used {
			if slices.Contains(checked, row[0]) {
				continue
			}
			checked = append(checked, row[0])
			if _, err := s.query(ctx, "LOAD "+sqlquote.Literal(row[0])); err != nil {
				return fmt.Errorf("PostgreSQL %d lacks %s, which the database %s uses: %w", h.To, row[1], database, err)
			}
		}
	}
	return nil
}
