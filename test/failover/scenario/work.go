package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// works lists the kinds of routine work that users and operators do on the servers while the primary changes.
var works = []fault{
	{"unarchived-wal", loseUnarchived},
	{"report", func(t target) injection {
		standby := t.standby()
		return t.work("a report runs on "+standby.Name+", and its table is emptied", func(ctx context.Context) error {
			if err := t.runInBackground(ctx, standby, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM work; "+t.sleep()); err != nil {
				return err
			}
			return t.Primary.Exec(ctx, "SET lock_timeout = '5s'; SET synchronous_commit = local; TRUNCATE work")
		}, nil)
	}},
	{"delayed-standby", func(t target) injection {
		standby := t.standby()
		return t.work(standby.Name+" replays an hour late", set(standby, "recovery_min_apply_delay", "1h"), set(standby, "recovery_min_apply_delay", ""))
	}},
	{"replay-paused", func(t target) injection {
		standby := t.standby()
		return t.work("the replay of "+standby.Name+" is paused", func(ctx context.Context) error {
			return standby.Exec(ctx, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_wal_replay_pause()::text END")
		}, func(ctx context.Context) error {
			return standby.Exec(ctx, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_wal_replay_resume()::text END")
		})
	}},
	{"migration", func(t target) injection {
		return t.work("a migration holds a lock on "+t.Primary.Name, func(ctx context.Context) error {
			return t.runInBackground(ctx, t.Primary, "BEGIN; ALTER TABLE work ADD COLUMN IF NOT EXISTS more int; "+t.sleep())
		}, nil)
	}},
	{"backup", func(t target) injection {
		return t.work("a backup of "+t.Primary.Name+" is made", func(ctx context.Context) error {
			return t.runInBackground(ctx, t.Primary, "SELECT pg_backup_start('day', true); "+t.sleep())
		}, nil)
	}},
	{"standby-stopped", func(t target) injection {
		standby := t.standby()
		return t.work("an operator stops "+standby.Name+", and starts it again", func(ctx context.Context) error {
			return standby.StopServer(ctx, "fast")
		}, func(ctx context.Context) error {
			return startStopped(ctx, standby)
		})
	}},
	{"sessions-ended", func(t target) injection {
		return t.work("all sessions on "+t.Primary.Name+" and "+t.standby().Name+" are ended", func(ctx context.Context) error {
			for _, h := range []*rig.Host{t.standby(), t.Primary} {
				if err := h.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()"); err != nil {
					return err
				}
			}
			return nil
		}, nil)
	}},
	{"short-sessions", func(t target) injection {
		return t.work("the superuser's sessions and statements are short", func(ctx context.Context) error {
			return t.Primary.Exec(ctx, "SET synchronous_commit = local; ALTER ROLE postgres SET idle_session_timeout = '2s'; ALTER ROLE postgres SET statement_timeout = '5s'")
		}, func(ctx context.Context) error {
			return t.onPrimary(ctx, "ALTER ROLE postgres RESET ALL")
		})
	}},
	{"dump", func(t target) injection {
		dump, on := fmt.Sprintf("dump-%d", t.random.Uint64()), t.Primary
		return t.work("a dump lies in the data directory of "+on.Name, func(ctx context.Context) error {
			return on.Exec(ctx, "COPY (SELECT 1) TO '"+filepath.Join(on.DataDir, dump)+"'")
		}, func(context.Context) error {
			_, err := os.Stat(filepath.Join(on.DataDir, dump))
			return err
		})
	}},
	{"prepared-transaction", func(t target) injection {
		name := fmt.Sprintf("day-%d", t.random.Uint64())
		return t.work("a transaction is prepared on "+t.Primary.Name, func(ctx context.Context) error {
			return t.Primary.Exec(ctx, "BEGIN; INSERT INTO work VALUES (0); PREPARE TRANSACTION '"+name+"'")
		}, func(ctx context.Context) error {
			return t.onPrimary(ctx, "COMMIT PREPARED '"+name+"'")
		})
	}},
	{"slow-consumer", func(t target) injection {
		slot, on := fmt.Sprintf("day_%d", t.random.Uint64()), t.Primary
		return t.work("a consumer of changes on "+on.Name+" reads nothing", func(ctx context.Context) error {
			if err := on.Exec(ctx, "SELECT pg_create_logical_replication_slot('"+slot+"', 'test_decoding')"); err != nil {
				return err
			}
			return t.consume(ctx, on, slot)
		}, func(ctx context.Context) error {
			return on.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '"+slot+"'")
		})
	}},
	{"recovery-target", func(t target) injection {
		on := t.Primary
		return t.work("a restore has left a recovery target on "+on.Name,
			set(on, "recovery_target_time", "2020-01-01 00:00:00+00"), set(on, "recovery_target_time", ""))
	}},
}

// workPart is the value of injection.part for routine work.
const workPart = "work"

// work returns an injection for routine work, which breaks no component. If end is not nil, it runs after all
// faults have ended.
func (t target) work(what string, begin, end func(context.Context) error) injection {
	s := injection{what: what, part: workPart, begin: begin, end: func(context.Context) error { return nil }}
	if end != nil { // end is retried until its server is available again
		s.operate = func(ctx context.Context) error {
			return await.Poll(ctx, "the end of: "+what, end, await.Limit(waitTimeout))
		}
	}
	return s
}

// startStopped starts a server that an operator has stopped. It retries, because the agent may be starting
// the server at the same time and may stop this instance first.
func startStopped(ctx context.Context, h *rig.Host) error {
	return await.Poll(ctx, "the server of "+h.Name+" runs again", func(ctx context.Context) error {
		if h.ServerRuns() {
			return nil
		}
		return h.StartServer(ctx)
	}, await.Limit(waitTimeout))
}

func (t target) standby() *rig.Host {
	if t.host == t.Primary {
		return t.other
	}
	return t.host
}

func (t target) sleep() string { return fmt.Sprintf("SELECT pg_sleep(%g)", t.lasts.Seconds()) }

// runInBackground runs statements in a separate session and returns when a session on that server has reached
// pg_sleep. Errors are ignored, because a fault may kill the server.
func (t target) runInBackground(ctx context.Context, on *rig.Host, sql string) error {
	t.wait.Go(func() { _, _ = on.Query(ctx, sql) })
	return await.Poll(ctx, "somebody works on "+on.Name, func(ctx context.Context) error {
		n, err := on.Query(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		if err == nil && n == "0" {
			err = errors.New("nobody does")
		}
		return err
	}, await.Limit(waitTimeout))
}

// onPrimary runs statements on the current primary.
func (t target) onPrimary(ctx context.Context, sql string) error {
	primary, err := t.currentPrimary(ctx)
	if err != nil {
		return err
	}
	return primary.Exec(ctx, sql)
}

// currentPrimary returns the current primary. It returns an error unless there is exactly one.
func (r *Run) currentPrimary(ctx context.Context) (*rig.Host, error) {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return nil, fmt.Errorf("the primaries are [%s]", names(primaries))
	}
	return primaries[0], nil
}

// consume starts streaming from a logical replication slot, and keeps the connection open for t.lasts without
// reading from it.
func (t target) consume(ctx context.Context, on *rig.Host, slot string) error {
	conn, err := pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%d dbname=postgres user=%s sslmode=disable replication=database",
		on.SocketDir, rig.ServerPort, pgserver.Superuser))
	if err != nil {
		return fmt.Errorf("consume changes of %s: %w", on.Name, err)
	}
	conn.Frontend().Send(&pgproto3.Query{String: "START_REPLICATION SLOT " + slot + " LOGICAL 0/0"})
	if err := conn.Frontend().Flush(); err != nil {
		return fmt.Errorf("consume changes of %s: %w", on.Name, err)
	}
	t.wait.Go(func() {
		select {
		case <-ctx.Done():
		case <-time.After(t.lasts):
		}
		_ = conn.Close(context.WithoutCancel(ctx))
	})
	return nil
}

// set returns a function that changes a server parameter with ALTER SYSTEM and reloads the configuration. An
// empty value resets the parameter.
func set(h *rig.Host, name, value string) func(context.Context) error {
	change := "SET " + name + " = '" + value + "'"
	if value == "" {
		change = "RESET " + name
	}
	return func(ctx context.Context) error {
		if err := h.Exec(ctx, "ALTER SYSTEM "+change); err != nil {
			return err
		}
		return h.Exec(ctx, "SELECT pg_reload_conf()")
	}
}
