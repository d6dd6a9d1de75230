package pgupgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/host/run"
)

// restoreTransactionSize is RESTORE_TRANSACTION_SIZE in pg_upgrade, which its jobs share.
const restoreTransactionSize = 1000

// copySchema gives the empty server s the roles, schemas and large objects of the live server, but no rows. It runs the
// programs of pg_upgrade with the same options and in the same order (dump.c and pg_upgrade.c), so that it accepts the same
// databases and takes as long. It omits only passwords, and tablespaces, whose directories belong to the live server.
func (s server) copySchema(ctx context.Context, f *Facts) error {
	dump := []string{
		"--binary-upgrade", "--quote-all-identifiers", "--no-tablespaces", "--no-sync", "--lock-wait-timeout=60000",
		"-h", s.h.Live.Host, "-p", fmt.Sprint(s.h.Live.Port),
	}
	globals := filepath.Join(s.h.rehearsal(), "globals.sql")
	file := func(database string) string {
		return filepath.Join(s.h.rehearsal(), fmt.Sprint(slices.Index(f.Databases, database), ".dump"))
	}
	if err := s.run(ctx, "pg_dumpall", append(dump, "--globals-only", "--no-role-passwords", "-f", globals)...); err != nil {
		return err
	}
	content := []string{"--schema-only"}
	if s.version >= keepsStatistics {
		content = []string{"--no-data", "--sequence-data", "--statistics"}
	}
	err := eachDatabase(ctx, f.Databases, func(database string) run.Command {
		c := s.command("pg_dump", slices.Concat(dump, content, []string{"--format=custom", "-f", file(database)})...)
		c.Env = append(c.Env, "PGDATABASE="+database) // An argument could be mistaken for a connection string.
		return c
	})
	if err != nil {
		return err
	}
	restore := func(database string) run.Command {
		args := []string{"--create", "--no-tablespaces", "--exit-on-error", "--verbose", file(database)}
		via, size := "template1", max(restoreTransactionSize/runtime.NumCPU(), 10)
		if database == "template1" {
			via, size = "postgres", restoreTransactionSize
		}
		if database == "template1" || database == "postgres" {
			args = append(args, "--clean")
		}
		return s.command("pg_restore", append(args, "--dbname="+via, fmt.Sprint("--transaction-size=", size))...)
	}
	binary := append([]string{"-b", "--synchronous_commit=off", "--fsync=off", "--full_page_writes=off"}, small...)
	err = s.while(ctx, binary, func() error {
		if err := explained(ctx, s.command("psql", "-Xq", "--echo-errors", "-v", "ON_ERROR_STOP=1", "-o", os.DevNull, "-f", globals, "template1")); err != nil {
			return fmt.Errorf("PostgreSQL %d does not accept the roles: %w", s.version, err)
		}
		if err := eachDatabase(ctx, []string{"template1"}, restore); err != nil {
			return err
		}
		return eachDatabase(ctx, slices.DeleteFunc(slices.Clone(f.Databases), func(name string) bool { return name == "template1" }), restore)
	})
	if err != nil {
		return err
	}
	return s.run(ctx, "initdb", "--sync-only", s.Data)
}

// eachDatabase runs a command for each database, as many at a time as pg_upgrade does, and returns the first error.
func eachDatabase(ctx context.Context, databases []string, command func(database string) run.Command) error {
	jobs, ctx := errgroup.WithContext(ctx)
	jobs.SetLimit(runtime.NumCPU())
	for _, database := range databases {
		jobs.Go(func() error {
			if err := explained(ctx, command(database)); err != nil {
				return fmt.Errorf("convert the database %s: %w", database, err)
			}
			return nil
		})
	}
	return jobs.Wait()
}

// explained runs a command. Its error has the first errors in the output, because the last lines may be only a part of a
// statement.
func explained(ctx context.Context, c run.Command) error {
	var output strings.Builder
	c.Output = &output
	err := c.Run(ctx)
	if err == nil {
		return nil
	}
	if text := errorsIn(output.String()); text != "" && ctx.Err() == nil {
		return fmt.Errorf("%s: %s", filepath.Base(c.Args[0]), text)
	}
	return fmt.Errorf("%s: %w", filepath.Base(c.Args[0]), err)
}
