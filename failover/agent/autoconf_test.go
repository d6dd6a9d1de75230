package agent

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// refuseAlterSystem makes ALTER SYSTEM fail on the server. Before PostgreSQL 17, which has allow_alter_system, it
// blocks the command's temporary file.
func (h *host) refuseAlterSystem(t *testing.T) {
	t.Helper()
	auto := autoconf.Path(h.cfg.DataDirectory)
	if binaries(t).Major < 17 {
		if err := os.Mkdir(auto+".tmp", 0o700); err != nil {
			t.Fatal(err)
		}
	} else {
		file := assemble(h.cfg, Deps{}, "").server.AutoConf
		if err := file.Write(h.cfg.DataDirectory, autoconf.Set("allow_alter_system", "off")); err != nil {
			t.Fatal(err)
		}
		h.w.exec(h.name, "SELECT pg_reload_conf()")
		h.waitTrue("SELECT current_setting('allow_alter_system') = 'off'")
	}
	if err := h.server.Exec(t.Context(), "postgres", "ALTER SYSTEM SET work_mem = '8MB'"); err == nil {
		t.Fatal("ALTER SYSTEM works: the test shows nothing")
	}
}

// expectNoLostChange calls each writer repeatedly, and all of them concurrently. A writer returns the entries that it
// has added to postgresql.auto.conf. The file must end with these entries and its earlier ones.
func expectNoLostChange(t *testing.T, file *autoconf.File, writers ...func(round int) (autoconf.Entries, error)) {
	t.Helper()
	want, err := file.Read()
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var running sync.WaitGroup
	for i, write := range writers {
		running.Go(func() {
			for round := range 20 {
				added, err := write(round)
				if err != nil {
					t.Errorf("writer %d, round %d: %v", i, round, err)
					return
				}
				mu.Lock()
				maps.Copy(want, added)
				mu.Unlock()
			}
		})
	}
	running.Wait()
	got, err := file.Read()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range slices.Concat(want.Names(), got.Names()) {
		if got[name] != want[name] {
			t.Errorf("the entry of %s is %+v, want %+v", name, got[name], want[name])
		}
	}
}

// TestConcurrentChanges checks that the agent's keepers lose neither each other's changes nor an operator's.
func TestConcurrentChanges(t *testing.T) {
	for _, allowed := range []bool{true, false} {
		t.Run(fmt.Sprintf("allow_alter_system=%t", allowed), func(t *testing.T) {
			h, ctx := newWorld(t, pgtest.Options{}, "none").hosts["h1"], t.Context()
			a := assemble(h.cfg, Deps{}, t.TempDir())
			a.server.Conn.Allow(ctx)
			t.Cleanup(a.server.Conn.Shutdown)
			file := a.server.AutoConf
			keeper := func(prefix string) func(int) (autoconf.Entries, error) {
				return func(round int) (autoconf.Entries, error) {
					change := autoconf.Set(fmt.Sprint(prefix, round), "x")
					return change, file.Apply(ctx, change)
				}
			}
			override := func(int) (autoconf.Entries, error) {
				return nil, errors.Join(a.restoreCommand.Set(ctx, noRestoreCommand), a.restoreCommand.Undo(ctx))
			}
			if !allowed {
				h.refuseAlterSystem(t)
				expectNoLostChange(t, file, keeper("first.n"), keeper("second.n"), override)
				return
			}

			connect := func() query.Session {
				conn, err := a.server.Connect(ctx)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { query.Close(conn) })
				return conn
			}
			// ALTER SYSTEM can write neither an empty list nor this spelling of a list.
			if err := file.Write(h.cfg.DataDirectory, autoconf.Set("shared_preload_libraries", "auto_explain,plpgsql")); err != nil {
				t.Fatal(err)
			}
			tried := autoconf.Entries{"work_mem": autoconf.Value("9MB"), "shared_preload_libraries": autoconf.Value("")}
			trialConn, operatorConn := connect(), connect()
			// The operator takes no lock of the agent, and makes some changes during each trial.
			trial := func(round int) (autoconf.Entries, error) {
				var previous autoconf.Entries
				done := make(chan error)
				go func() {
					err := file.Try(ctx, trialConn, tried, func(e autoconf.Entries) error { previous = e; return nil })
					done <- errors.Join(err, file.Revert(ctx, previous))
				}()
				added := autoconf.Entries{}
				for i := range 20 {
					name := fmt.Sprintf("operator.n%d_%d", round, i)
					for _, statement := range []string{"SET ", "ALTER SYSTEM SET "} {
						if _, err := query.Rows(ctx, operatorConn, statement+name+" = 'x'"); err != nil {
							return nil, errors.Join(err, <-done)
						}
					}
					added[name] = autoconf.Value("x")
				}
				return added, <-done
			}
			expectNoLostChange(t, file, keeper("first.n"), override, trial)
		})
	}
}
