package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// newerICU is the source of a library that stands for another release of ICU. It opens the Danish collator for every
// locale, which has another order and another version. The argument is the name of ucol_open.
const newerICU = `#define _GNU_SOURCE
#include <dlfcn.h>
void *%[1]s(const char *locale, int *status) {
	return ((void *(*)(const char *, int *))dlsym(RTLD_NEXT, "%[1]s"))("da", status);
}`

// missedRows counts the rows that a search in the primary key does not find.
const missedRows = "SET enable_seqscan = off; SELECT count(*) FROM users u WHERE (SELECT 1 FROM users WHERE name = u.name) IS NULL"

// TestOperatingSystemUpgrade follows "Upgrading the operating system" in docs/upgrades.md.
func TestOperatingSystemUpgrade(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := configTest{startRestartTest(tt, rig.Options{})}
	ctx := t.Context()
	h1, h2, h3 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	library := buildNewerICU(t)
	_, err := h1.QueryApp(ctx, `CREATE TABLE users (name text COLLATE "en-x-icu" PRIMARY KEY); INSERT INTO users SELECT md5(i::text) FROM generate_series(1, 5000) i`)
	t.must(err)
	upgrade := func(h *rig.Host) {
		t.must(h.StopMember(ctx))
		t.must(h.StopServer(ctx, "fast"))
		h.ServerEnv = []string{"LD_PRELOAD=" + library}
		t.must(h.StartServer(ctx))
		t.must(h.StartMember())
		await.True(t, h.Name+" streams", func() bool {
			status, _ := h.Query(ctx, "SELECT status FROM pg_stat_wal_receiver")
			return status == "streaming"
		})
	}
	// status returns the first match of a pattern in the output of the command, as soon as there is one.
	status := func(pattern string) (match []string) {
		t.Helper()
		await.Until(t, "status matches "+pattern, func(ctx context.Context) error {
			out, _ := h1.PCP(ctx, "status")
			if match = regexp.MustCompile(pattern).FindStringSubmatch(out); match == nil {
				return fmt.Errorf("it shows:\n%s", out)
			}
			return nil
		})
		t.Log(match[0])
		return match
	}

	// Steps 1 and 2: the standbys.
	const collation = `the collation "en-x-icu" of database ` + pgserver.AppDatabase
	for _, h := range []*rig.Host{h2, h3} {
		upgrade(h)
		status(h.Name + ".*its host does not match the databases.*" + collation)
	}
	if got, err := h2.QueryApp(ctx, missedRows); err != nil || got == "0" {
		t.Fatalf("with the newer ICU, the index misses %s rows, %v; want some", got, err)
	}
	await.True(t, "h2 is excluded from reads", func() bool {
		log, _ := os.ReadFile(h1.MemberLog)
		return regexp.MustCompile(`excluded from reads.*h2.*collation versions are`).Match(log)
	})
	t.run(h1, "config diff", false, "database."+pgserver.AppDatabase+`.collation."en-x-icu" as needed version`)
	t.run(h1, "restart --dry-run", true, "h2 is not promoted, because its host does not match the databases", "restart the primary h1 in place")

	// Step 3: the switchover.
	t.run(h1, "promote h2", true, "after the switchover, "+collation+" has version", "h2 is the primary")

	// Step 4: the statements of the problem.
	for _, statement := range status(`(?m)in database ` + pgserver.AppDatabase + ` run (REINDEX .*) and then (ALTER .* VERSION)`)[1:] {
		_, err := h2.QueryApp(ctx, statement)
		t.must(err)
	}

	// Step 5: the former primary.
	status("h1.*its host does not match the databases.*" + collation)
	upgrade(h1)
	await.Until(t, "status is clean", func(ctx context.Context) error {
		if out, err := h1.PCP(ctx, "status"); err != nil || strings.Contains(out, "collation") {
			return errors.Join(err, fmt.Errorf("it shows:\n%s", out))
		}
		return nil
	})
	t.run(h1, "config diff", true, "no differences")
	for _, h := range t.in.Hosts {
		if got, err := h.QueryApp(ctx, missedRows); got != "0" {
			t.Errorf("the index on %s misses %s rows, %v; want 0", h.Name, got, err)
		}
	}
}

// buildNewerICU compiles newerICU, and returns the path of the library.
func buildNewerICU(t configTest) string {
	t.Helper()
	bin, err := pgserver.FindBinaries()
	t.must(err)
	server, err := os.ReadFile(filepath.Join(bin.Dir, "postgres"))
	t.must(err)
	open := regexp.MustCompile(`ucol_open_\d+`).Find(server) // the name ends with ICU's major version
	if open == nil {
		t.Fatal("PostgreSQL was built without ICU")
	}
	library := filepath.Join(t.in.Dir(), "newer-icu.so")
	compile := exec.CommandContext(t.Context(), "gcc", "-shared", "-fPIC", "-o", library, "-xc", "-")
	compile.Stdin = strings.NewReader(fmt.Sprintf(newerICU, open))
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("compile the library: %v\n%s", err, out)
	}
	return library
}
