package commits

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// server is a real primary whose WAL the tests read.
type server struct {
	*pgtest.Server
	t *testing.T
}

func (s server) exec(statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if err := s.Exec(s.t.Context(), "postgres", sql); err != nil {
			s.t.Fatal(err)
		}
	}
}

// position flushes the WAL with a checkpoint, and returns its end.
func (s server) position() cluster.LSN {
	s.t.Helper()
	s.exec("CHECKPOINT")
	text, err := s.QueryValue(s.t.Context(), "postgres", "SELECT pg_current_wal_flush_lsn()::text")
	at, parseErr := cluster.ParseLSN(text)
	if err := errors.Join(err, parseErr); err != nil {
		s.t.Fatal(err)
	}
	return at
}

func (s server) wal() WAL {
	s.t.Helper()
	text, err := s.QueryValue(s.t.Context(), "postgres", "SELECT '0/' || to_hex(pg_size_bytes(current_setting('wal_segment_size')))")
	size, parseErr := cluster.ParseLSN(text)
	if err := errors.Join(err, parseErr); err != nil {
		s.t.Fatal(err)
	}
	return WAL{Command: s.Command, DataDir: s.DataDir, Segment: uint64(size), Timeline: 1, End: s.position()}
}

func startServer(t *testing.T) server {
	s := server{pgtest.StartCluster(t, pgtest.Options{}).Primary(), t}
	s.exec("ALTER SYSTEM SET autovacuum = off", "ALTER SYSTEM SET max_prepared_transactions = 1", "ALTER SYSTEM SET wal_keep_size = '1GB'")
	if err := s.Restart(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	s.exec("CREATE TABLE t AS SELECT n, md5(n::text) FROM generate_series(1, 5000) n", "CREATE STATISTICS both_columns ON n, md5 FROM t", "CREATE SEQUENCE q")
	return s
}

func TestWhichCommitsCount(t *testing.T) {
	s := startServer(t)
	for _, c := range []struct {
		name          string
		before, after []string
		want          bool
	}{
		{name: "nothing"},
		{name: "switch of the segment", after: []string{"SELECT pg_switch_wal()"}},
		{name: "analyze", after: []string{"ANALYZE"}},
		{name: "vacuum that truncates", before: []string{"DELETE FROM t WHERE n > 100"}, after: []string{"VACUUM (FREEZE, ANALYZE) t"}},
		{name: "write probe", after: []string{"DO $$BEGIN PERFORM pg_logical_emit_message(true, 'pgproxy', ''); EXCEPTION WHEN others THEN END$$"}},
		{name: "rollback", after: []string{"BEGIN; INSERT INTO t VALUES (1); ROLLBACK"}},
		{name: "insert", after: []string{"INSERT INTO t VALUES (1)"}, want: true},
		{name: "insert and analyze", after: []string{"BEGIN; INSERT INTO t VALUES (1); ANALYZE t; COMMIT"}, want: true},
		{name: "subtransaction", after: []string{"BEGIN; SAVEPOINT a; INSERT INTO t VALUES (1); COMMIT"}, want: true},
		{name: "message with data", after: []string{"SELECT pg_logical_emit_message(true, 'outbox', '0123456789')"}, want: true},
		{name: "sequence", after: []string{"SELECT nextval('q')"}, want: true},
		{name: "truncate", after: []string{"TRUNCATE t"}, want: true},
		{name: "prepared", before: []string{"BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'"}, after: []string{"COMMIT PREPARED 'p'"}, want: true},
	} {
		s.exec(c.before...)
		from := s.position()
		s.exec(c.after...)
		wal := s.wal()
		if found, _, err := wal.Span(t.Context(), from, 0); err != nil || found != c.want {
			t.Errorf("%s: Span finds a commit = %t, %v; want %t", c.name, found, err, c.want)
		}
		var r Reading
		if err := r.Continue(t.Context(), wal, from); err != nil || r.Ended != c.want || (r.Quiet.To < wal.End) != c.want || r.Quiet.To < from {
			t.Errorf("%s: the reading from %v is %+v, %v; want a commit = %t in WAL that ends at %v", c.name, from, r, err, c.want, wal.End)
		}
	}
}

// TestEarlierRecordsCount checks a transaction that has written its rows long before the WAL that is read.
func TestEarlierRecordsCount(t *testing.T) {
	s := startServer(t)
	conn, err := s.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), "BEGIN; INSERT INTO t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	s.exec("SELECT pg_switch_wal()", "CHECKPOINT", "SELECT pg_switch_wal()", "CHECKPOINT", "SELECT pg_switch_wal()")
	from := s.position()
	if _, err := conn.Exec(t.Context(), "ANALYZE t; COMMIT"); err != nil {
		t.Fatal(err)
	}
	if found, _, err := s.wal().Span(t.Context(), from, 0); err != nil || !found {
		t.Errorf("Span finds a commit = %t, %v; want true", found, err)
	}
}

// TestReadingContinues reads the WAL in steps that cut through records, for a standby that advances.
func TestReadingContinues(t *testing.T) {
	s := startServer(t)
	from := s.position()
	s.exec("ANALYZE t", "SELECT pg_switch_wal()", "SELECT pg_switch_wal()", "ANALYZE t")
	message := s.position()
	s.exec("SELECT pg_logical_emit_message(true, 'outbox', repeat('x', 30000))")
	passed := s.position()
	s.exec("ANALYZE t")
	wal := s.wal()
	check := func(r *Reading, from, end, least, most cluster.LSN, ended bool) {
		t.Helper()
		part := wal
		part.End = end
		if err := r.Continue(t.Context(), part, from); err != nil || r.Ended != ended || r.Quiet.To < least || r.Quiet.To > most {
			t.Errorf("from %v to %v: the reading is %+v, %v; want it between %v and %v, and ended = %t", from, end, r, err, least, most, ended)
		}
	}
	var r Reading
	check(&r, from, from+1000, from, from+1000, false)
	check(&r, from+500, message+10000, message, message+10000, false)
	check(&r, message, wal.End, message+30000, passed, true)
	check(&r, passed, wal.End, wal.End, wal.End, false)

	// The standby has a part of the transaction's only record, and the server has flushed only a little more.
	r = Reading{}
	check(&r, message+10000, message+20000, message+10000, message+10000, false)
	check(&r, message+10000, wal.End, message+30000, passed, true)
}

// TestReadingLooksFurtherBack reads the commit of a write probe that is far from any list of the running transactions.
func TestReadingLooksFurtherBack(t *testing.T) {
	s := startServer(t)
	s.position()
	const fill = "SELECT pg_logical_emit_message(false, 'load', 'x'), pg_switch_wal()"
	s.exec(fill, fill, fill, fill)
	text, err := s.QueryValue(t.Context(), "postgres", "SELECT pg_current_wal_flush_lsn()::text")
	from, parseErr := cluster.ParseLSN(text)
	if err := errors.Join(err, parseErr); err != nil {
		t.Fatal(err)
	}
	s.exec("SELECT pg_logical_emit_message(true, 'pgproxy', '')")
	var r Reading
	if wal := s.wal(); r.Continue(t.Context(), wal, from) != nil || r.Ended || r.Quiet.To != wal.End {
		t.Errorf("the reading is %+v, want no commit up to %v", r, wal.End)
	}
}

func TestSpan(t *testing.T) {
	s := startServer(t)
	from := s.position()
	s.exec("INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()", "SELECT pg_sleep(0.3)", "INSERT INTO t VALUES (2)")
	second := s.position()
	s.exec("SELECT pg_sleep(0.3)", "ALTER SYSTEM SET autovacuum = on", "ALTER SYSTEM SET autovacuum_naptime = 1",
		"ALTER SYSTEM SET autovacuum_analyze_threshold = 0", "SELECT pg_reload_conf()")
	await.Until(t, "autovacuum has analyzed t", func(ctx context.Context) error {
		return s.AwaitTrue(ctx, "SELECT last_autoanalyze IS NOT NULL FROM pg_stat_user_tables WHERE relname = 't'")
	})
	wal := s.wal()
	if found, span, err := wal.Span(t.Context(), from, time.Hour); err != nil || !found || span < 300*time.Millisecond {
		t.Errorf("Span = %t, %v, %v; want at least 300ms", found, span, err)
	}
	if found, span, err := wal.Span(t.Context(), second, 0); err != nil || found {
		t.Errorf("Span of autovacuum's WAL = %t, %v, %v; want no commit", found, span, err)
	}
	// pg_waldump may find any of these preallocated files first.
	for n := range uint64(200) {
		if err := os.WriteFile(filepath.Join(s.DataDir, "pg_wal", pgwal.FileName(1, 1000+n, wal.Segment)), make([]byte, 8192), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if found, _, err := wal.Span(t.Context(), from, time.Hour); err != nil || !found {
		t.Errorf("Span next to preallocated segments = %t, %v; want a commit", found, err)
	}
	if err := os.Remove(filepath.Join(s.DataDir, "pg_wal", pgwal.FileName(1, uint64(from)/wal.Segment, wal.Segment))); err != nil {
		t.Fatal(err)
	}
	if _, _, err := wal.Span(t.Context(), from, time.Hour); !errors.Is(err, ErrGone) {
		t.Errorf("Span without its first segment: %v, want %v", err, ErrGone)
	}
}

// TestDamageInEarlierTimeline checks that a reading does not skip from a damaged record to the files of the next timeline.
func TestDamageInEarlierTimeline(t *testing.T) {
	s := startServer(t)
	from := s.position()
	s.exec("INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()")
	wal := s.wal()
	if err := s.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	file := func(timeline uint32, at cluster.LSN) string {
		return filepath.Join(s.DataDir, "pg_wal", pgwal.FileName(timeline, uint64(at)/wal.Segment, wal.Segment))
	}
	// A promotion copies the last segment to the new timeline.
	wal.Timeline, wal.History = 2, []cluster.Fork{{Timeline: 1, End: wal.End}}
	if err := os.Rename(file(1, wal.End), file(2, wal.End)); err != nil {
		t.Fatal(err)
	}
	wal.Flushed = wal.End
	if err := wal.Verify(t.Context(), from); err != nil {
		t.Errorf("Verify of intact WAL = %v, want nil", err)
	}
	content, err := os.ReadFile(file(1, from))
	if err != nil {
		t.Fatal(err)
	}
	content[uint64(from)%wal.Segment+pgwal.PageHeader+4] ^= 1
	if err := os.WriteFile(file(1, from), content, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := wal.Span(t.Context(), from, time.Hour); !errors.Is(err, ErrDamaged) {
		t.Errorf("Span: %v, want %v", err, ErrDamaged)
	}
	var r Reading
	if err := r.Continue(t.Context(), wal, from); err == nil || r.Quiet.To != from {
		t.Errorf("the quiet WAL ends at %v (%v), want %v and an error", r.Quiet.To, err, from)
	}
}
