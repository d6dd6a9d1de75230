package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// gatedRestore is a restore_command. It waits while the host's file "hold" names the requested file, and fails if a
// pattern in "deny" matches it.
const gatedRestore = `while grep -qs %f ../hold; do sleep 0.1; done; ! echo %f | grep -qf ../deny 2>/dev/null && cp ../../archive/%f %p`

// commandTest is an asynchronous cluster in which h3 is rebuilt from a base backup and the archive.
type commandTest struct {
	restoreTest
	h3 *rig.Host
}

// TestRebuildCommand checks that a restored server gets neither clients nor a promotion before it has caught up. The
// tests of the agent cover pgBackRest and the fallback.
func TestRebuildCommand(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	// With synchronous replication, a missing proof would prevent the promotion, whether or not the server has caught up.
	in := start(t.Context(), t, rig.Options{Sections: synchronousFailover("off"), Archive: true, Settings: map[string]string{"restore_command": gatedRestore}})
	// The commands run on h2.
	r := commandTest{restoreTest{t, in.Cluster, in.Host("h1"), in.Host("h2"), in.Host("h2")}, in.Host("h3")}
	r.must(r.write("CREATE TABLE marks AS SELECT 'kept' AS mark"))
	outsider, err := r.c.AddOutsider("backup")
	r.must(err)
	r.must(outsider.CopyServer(t.Context(), r.h1))
	backup := outsider.DataDir
	config, err := os.ReadFile(r.h3.Config)
	r.must(err)
	key := fmt.Sprintf(`agent:
  rebuild_command: [/bin/sh, -c, 'cd "$PGDATA"; cp -a %s/. .; touch recovery.signal; (while [ -e ../wait ]; do sleep 0.1; done) & echo $! >../child; wait']
`, backup)
	r.must(os.WriteFile(r.h3.Config, []byte(strings.Replace(string(config), "\nagent:\n", "\n"+key, 1)), 0o644))
	r.must(r.h3.StopMember(t.Context()))
	r.boot(r.h3)
	r.must(r.c.AwaitReady(t.Context()))

	r.primaryLostDuringReplay()
	r.run("recover", "h1", "--yes")
	r.must(r.c.AwaitReady(t.Context()))
	r.delayedSegment()
	if out, _ := r.h2.PCP(t.Context(), "events", "-o", "json"); strings.Contains(out, "falls back") {
		t.Errorf("a rebuild has used pg_basebackup:\n%s", out)
	}

	r.must(os.RemoveAll(filepath.Join(backup, "backup_label")))
	r.w1 = r.h1
	r.run("recover", "h3", "--yes")
	r.shows("events", "it falls back to pg_basebackup: the result of agent.rebuild_command is unusable: it has no valid backup_label")
}

func (r commandTest) beside(h *rig.Host, name string) string {
	return filepath.Join(filepath.Dir(h.DataDir), name)
}

func (r commandTest) set(h *rig.Host, name, content string) {
	r.must(os.WriteFile(r.beside(h, name), []byte(content), 0o644))
}

// archive ends the current segment of h, and returns its name once it is archived.
func (r commandTest) archive(h *rig.Host) string {
	file, err := h.Query(r.Context(), "SELECT pg_logical_emit_message(true, '', ''); SELECT pg_walfile_name(pg_switch_wal())")
	r.must(err)
	await.Until(r, file+" is archived", func(context.Context) error { _, err := os.Stat(filepath.Join(r.c.ArchiveDir(), file)); return err })
	return file
}

// awaitKnownArchived archives all WAL of the primary, and waits until the standby's agent has recorded that.
func (r commandTest) awaitKnownArchived(standby, primary *rig.Host) {
	text, err := primary.Query(r.Context(), "SELECT pg_current_wal_lsn()::text")
	r.must(err)
	end, err := cluster.ParseLSN(text)
	r.must(err)
	r.archive(primary)
	await.Until(r, standby.Name+" knows what is archived", func(context.Context) error {
		var known cluster.Archived
		content, err := os.ReadFile(filepath.Join(standby.MemberDir, "agent", "archive_position.json"))
		if err == nil {
			err = json.Unmarshal(content, &known)
		}
		if err == nil && known.To < end {
			err = fmt.Errorf("got the position %v, want at least %v", known.To, end)
		}
		return err
	})
}

func (r commandTest) expect(h *rig.Host, sql, want string) {
	r.Helper()
	await.Until(r, h.Name+": "+sql, func(ctx context.Context) error {
		got, err := h.QueryApp(ctx, sql)
		if err != nil {
			return err
		}
		return await.Equal(got, want)
	})
}

// primaryLostDuringReplay kills the agent during the command, and then loses h1 while h3 is the only attached standby.
func (r commandTest) primaryLostDuringReplay() {
	// PostgreSQL reads ahead, so it becomes consistent only if the held segment is far enough from the backup.
	r.must(r.write("CREATE TABLE filler AS SELECT generate_series(1, 100000)"))
	r.archive(r.h1)
	r.set(r.h3, "hold", r.archive(r.h1))
	r.set(r.h3, "wait", "")
	waiting, stop := context.WithCancel(r.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = r.h2.PCP(waiting, "recover", "h3", "--yes") // The failures below may end the wait.
	}()
	defer func() { stop(); <-ended }()
	r.shows("nodes", `"task": "restore"`)
	var child []byte
	await.True(r, "the command has a child", func() bool { child, _ = os.ReadFile(r.beside(r.h3, "child")); return len(child) > 0 })
	r.must(r.h3.KillMember())
	await.True(r, "the child has ended with the agent", func() bool {
		command, _ := os.ReadFile("/proc/" + strings.TrimSpace(string(child)) + "/cmdline")
		return len(command) == 0
	})
	<-r.h3.MemberEnded()
	r.must(os.Remove(r.beside(r.h3, "wait")))
	r.boot(r.h3)
	r.shows("nodes", `"task": "replay `)
	r.expect(r.h3, "SELECT pg_is_in_recovery()::text", "true")

	r.run("detach", "h2")
	r.must(r.h1.DeleteData())
	r.shows("status", "not_replaced")
	r.expect(r.h3, "SELECT pg_is_in_recovery()::text", "true")
	_, err := os.Stat(r.h3.DataDir + ".pgproxy-old/PG_VERSION")
	r.must(err)

	r.run("attach", "h2")
	r.expect(r.h2, "SELECT pg_is_in_recovery()::text", "false")
	r.must(r.write("INSERT INTO marks VALUES ('later')"))
	r.set(r.h3, "hold", "")
	r.expect(r.h3, "SELECT string_agg(mark, ' ' ORDER BY mark) FROM marks", "kept later")
	r.shows("events", "node_recovered")
}

// delayedSegment fails over from h2 to h1, which discards an archived row. The archive then lacks the first segment of the
// new timeline, so that the restored h3 replays that row.
func (r commandTest) delayedSegment() {
	// h2 has just been promoted. Until h1 has learned how far h2 has archived, h1's promotion would report
	// archive_hole, and the rebuild would not use the command.
	r.awaitKnownArchived(r.h1, r.h2)
	r.must(r.write("INSERT INTO marks VALUES ('last')"))
	for _, h := range []*rig.Host{r.h1, r.h3} {
		r.expect(h, "SELECT count(*)::text FROM marks", "3")
		r.set(h, "deny", "^00000002000\n")
	}
	r.must(r.h2.StopProcesses(r.Context(), regexp.MustCompile("walsender")))
	r.must(r.write("INSERT INTO marks VALUES ('discarded')"))
	r.archive(r.h2)
	r.run("detach", "h3")
	r.must(r.h2.DeleteData())
	r.expect(r.h1, "SELECT pg_is_in_recovery()::text", "false")
	r.run("attach", "h3")
	r.expect(r.h1, "SELECT count(*)::text FROM marks", "3")
	r.archive(r.h1)
	r.expect(r.h3, "SELECT received_tli::text FROM pg_stat_wal_receiver", "3")
	r.set(r.h3, "deny", "^00000003000\n")

	result := make(chan error, 1)
	go func() {
		_, err := r.h1.PCP(r.Context(), "recover", "h3", "--yes")
		result <- err
	}()
	conn, err := pgx.ConnectConfig(r.Context(), r.c.ClientConfig(r.h3.IP, rig.ProxyPort, 5*time.Second))
	r.must(err)
	defer conn.Close(r.Context())
	await.True(r, "h3 is rebuilt and serves reads", func() bool {
		var discarded bool
		r.must(conn.QueryRow(r.Context(), "SELECT EXISTS (SELECT FROM marks WHERE mark = 'discarded')").Scan(&discarded))
		if discarded {
			r.Fatal("a client has read the discarded row")
		}
		nodes, _ := r.h1.PCP(r.Context(), "nodes")
		server := regexp.MustCompile(`(?m)^h3 .* up .* streaming`).FindString(nodes)
		return len(result) > 0 && server != ""
	}, await.Every(20*time.Millisecond))
	r.must(<-result)
	r.expect(r.h3, "SELECT string_agg(mark, ' ' ORDER BY mark) FROM marks", "kept last later")
	if log, _ := os.ReadFile(r.h3.MemberLog); !strings.Contains(string(log), "rewind from h1") {
		r.Error("h3 was not rewound, so it has not replayed the discarded row")
	}
}
