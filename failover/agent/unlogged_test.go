package agent

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestUnloggedTables checks what counts as a loss of unlogged data, and that neither a lock nor a closed database hides one.
func TestUnloggedTables(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	w.hosts["h1"].wait("runs", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	run := func(database string, statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if err := w.hosts["h1"].server.Exec(t.Context(), database, sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
	}
	check := func(when string, want ...string) {
		t.Helper()
		if got, err := w.hosts["h1"].agent.UnloggedTables(t.Context()); !slices.Equal(got, want) || err != nil {
			t.Errorf("%s: UnloggedTables() = %q, %v; want %q", when, got, err, want)
		}
	}
	run("postgres", "CREATE DATABASE shop")
	run("shop", `CREATE UNLOGGED TABLE public.carts (n serial PRIMARY KEY, v text); INSERT INTO public.carts DEFAULT VALUES; TRUNCATE public.carts;
		CREATE TABLE public.parted (n int) PARTITION BY LIST (n); CREATE UNLOGGED TABLE public.part PARTITION OF public.parted DEFAULT`)
	check("with empty tables")
	run("postgres", "ALTER DATABASE shop ALLOW_CONNECTIONS false")
	check("with empty tables in a closed database")
	run("postgres", "ALTER DATABASE shop ALLOW_CONNECTIONS true")

	if binaries(t).Major >= 15 {
		run("shop", "CREATE UNLOGGED SEQUENCE public.tickets")
		check("with an unused sequence")
		run("shop", "SELECT nextval('public.tickets')")
		check("with a used sequence", "shop.public.tickets (a sequence)")
		run("shop", "DROP SEQUENCE public.tickets")
	}

	run("shop", "INSERT INTO public.parted VALUES (1)")
	run("postgres", "CREATE UNLOGGED TABLE public.locked AS SELECT 1")
	locker, err := w.hosts["h1"].agent.server.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer locker.Close(t.Context())
	if _, err := locker.Run(t.Context(), "BEGIN; LOCK public.locked"); err != nil {
		t.Fatal(err)
	}
	check("with a locked table and a partition", "postgres.public.locked", "shop.public.part")
	run("postgres", "ALTER DATABASE shop ALLOW_CONNECTIONS false")
	check("with rows in a closed database", "postgres.public.locked", "those of the database shop")
}
