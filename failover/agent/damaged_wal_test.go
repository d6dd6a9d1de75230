package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/commits"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// longRecord writes one record that covers several pages, and flushes it with a commit that is no application's.
const longRecord = "SELECT pg_logical_emit_message(false, 'test', repeat('x', 40000)), pg_logical_emit_message(true, 'pgproxy', '')"

// crashedServer is a killed primary whose agent does not run, and whose WAL a test changes.
type crashedServer struct {
	*host
	t       *testing.T
	at      map[string]cluster.LSN // start of the WAL of each named statement
	segment uint64
	file    string // the segment with the WAL of the statements
	intact  []byte
}

// crashAfter runs the statements in a new segment, and kills the server. A statement can begin with "NAME: ".
func crashAfter(t *testing.T, statements ...string) *crashedServer {
	w := newWorld(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off", "wal_keep_size": "1GB"}})
	s := &crashedServer{host: w.hosts["h1"], t: t, at: make(map[string]cluster.LSN)}
	s.waitLayoutSaved()
	s.stop()
	s.segment = s.agent.server.Layout().Segment
	for _, sql := range append([]string{"CREATE TABLE t (n int)", "SELECT pg_switch_wal()", "CHECKPOINT"}, statements...) {
		if name, rest, named := strings.Cut(sql, ": "); named {
			at, err := cluster.ParseLSN(w.value("h1", "SELECT pg_current_wal_insert_lsn()::text"))
			if err != nil {
				t.Fatal(err)
			}
			s.at[name], sql = at, rest
		}
		w.exec("h1", sql)
	}
	s.killServer(t)
	s.file = s.segmentFile(0)
	var err error
	if s.intact, err = os.ReadFile(s.file); err != nil {
		t.Fatal(err)
	}
	return s
}

// segmentFile returns the path of the nth segment after that of the statement "fork".
func (s *crashedServer) segmentFile(n uint64) string {
	return filepath.Join(s.agent.server.WALDir(), pgwal.FileName(1, uint64(s.at["fork"])/s.segment+n, s.segment))
}

// change replaces the segment with a copy of the intact one that damage has changed.
func (s *crashedServer) change(damage func(wal []byte)) {
	s.t.Helper()
	wal := append([]byte(nil), s.intact...)
	damage(wal)
	if err := os.WriteFile(s.file, wal, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func noDamage([]byte) {}

// flip changes one bit in the header of the first record of the named statement.
func (s *crashedServer) flip(name string) func([]byte) {
	return func(wal []byte) { wal[uint64(s.at[name])%s.segment+4] ^= 1 }
}

// zero clears the pages that lie wholly between two positions of the segment.
func (s *crashedServer) zero(from, to cluster.LSN) func([]byte) {
	page := func(at cluster.LSN) uint64 { return uint64(at) % s.segment / pgwal.PageSize * pgwal.PageSize }
	return func(wal []byte) { clear(wal[page(from+pgwal.PageSize-1):page(to)]) }
}

// verdict examines the WAL after the statement "fork", and describes the result.
func (s *crashedServer) verdict(limit time.Duration) string {
	job := &task{step: plan.Step{Surplus: plan.Surplus{From: s.at["fork"], Limit: limit}}}
	switch err := s.agent.examine(s.t.Context(), job); {
	case err != nil:
		return err.Error()
	case job.examined.Damaged:
		return "damaged"
	case job.examined.Span > limit:
		return "above the limit"
	case job.examined.Commits:
		return "within the limit"
	}
	return fmt.Sprintf("%+v", job.examined)
}

// loss describes the report of the WAL after the statement "fork".
func (s *crashedServer) loss() string {
	loss, err := s.agent.readLoss(s.t.Context(), 1, s.at["fork"])
	if errors.Is(err, commits.ErrDamaged) {
		return "unknown"
	} else if err != nil {
		return err.Error()
	}
	return fmt.Sprint(loss.Transactions)
}

// TestDamageBeforeCheckpoint checks that damage in flushed WAL keeps the server, and that the traces of a crash do not.
func TestDamageBeforeCheckpoint(t *testing.T) {
	s := crashAfter(t, "early: "+longRecord, "fork: "+insertRow, "between: "+longRecord, pastLimit, "second: "+insertRow,
		"checkpoint: CHECKPOINT", "tail: "+longRecord, "end: SELECT")
	control, err := s.agent.server.ReadControl(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s.at["checkpoint"] = control.Checkpoint
	// A recycled segment has valid records with old addresses.
	if err := os.WriteFile(s.segmentFile(1), s.intact, 0o600); err != nil {
		t.Fatal(err)
	}
	const short, long = 500 * time.Millisecond, time.Hour
	for _, c := range []struct {
		name          string
		damage        func([]byte)
		limit         time.Duration
		verdict, loss string
	}{
		{"intact", noDamage, short, "above the limit", "4"},
		{"intact", noDamage, long, "within the limit", "4"},
		{"a bit before the fork", s.flip("early"), short, "above the limit", "4"},
		{"a bit before the fork", s.flip("early"), long, "within the limit", "4"},
		{"a bit in the first record", s.flip("fork"), long, "damaged", "unknown"},
		{"a bit between the commits", s.flip("between"), short, "damaged", "unknown"},
		{"a bit in the checkpoint", s.flip("checkpoint"), long, "damaged", "unknown"},
		{"pages between the commits", s.zero(s.at["between"], s.at["second"]), short, "damaged", "unknown"},
		{"all pages after the fork", s.zero(s.at["fork"], s.at["end"]+pgwal.PageSize), short, "damaged", "unknown"},
		{"the header of the segment", func(wal []byte) { clear(wal[pgwal.PageHeader:pgwal.LongPageHeader]) }, long, "damaged", "unknown"},
		{"a torn last record", s.zero(s.at["tail"]+pgwal.PageSize, s.at["end"]+pgwal.PageSize), long, "within the limit", "3"},
		{"a last record whose pages were written out of order", s.zero(s.at["tail"], s.at["end"]), long, "within the limit", "3"},
		{"an invalid record after the checkpoint", s.flip("tail"), long, "within the limit", "3"},
	} {
		s.change(c.damage)
		if verdict, loss := s.verdict(c.limit), s.loss(); verdict != c.verdict || loss != c.loss {
			t.Errorf("%s, limit %v: the verdict is %q and the loss %q, want %q and %q", c.name, c.limit, verdict, loss, c.verdict, c.loss)
		}
	}
}

// TestDamageThatRecoverySkips damages WAL before the last checkpoint, which the server does not need to recover the commits
// after the fork. The damage must hide neither those commits nor the end of the WAL.
func TestDamageThatRecoverySkips(t *testing.T) {
	// The damaged pages include page 64, which a binary search of the whole segment reads.
	s := crashAfter(t, "early: SELECT pg_logical_emit_message(false, 'test', repeat('x', 520000))", longRecord, "checkpoint: CHECKPOINT",
		"fork: "+insertRow, pastLimit, insertRow, "end: SELECT")
	for name, damage := range map[string]func([]byte){"a bit": s.flip("early"), "pages": s.zero(s.at["early"], s.at["checkpoint"])} {
		s.change(damage)
		if got := s.verdict(500 * time.Millisecond); got != "above the limit" {
			t.Errorf("%s: the verdict is %q, want above the limit", name, got)
		}
		if got, err := s.agent.ownWALExtent(t.Context()); err != nil || got.High <= s.at["fork"] {
			t.Errorf("%s: ownWALExtent = %+v, %v; want an end after %v", name, got, err, s.at["fork"])
		}
		if got, err := s.agent.walEndAfter(t.Context(), s.at["fork"], s.segment); err != nil || got <= s.at["fork"] {
			t.Errorf("%s: walEndAfter = %v, %v; want an end after %v", name, got, err, s.at["fork"])
		}
	}
}

// TestRecoveredTornRecord restarts a server whose last record is torn, so that the rest of that record lies before
// the next checkpoint.
func TestRecoveredTornRecord(t *testing.T) {
	s := crashAfter(t, "fork: "+insertRow, "tail: "+longRecord, "end: SELECT")
	s.change(s.zero(s.at["tail"]+pgwal.PageSize, s.at["end"]+pgwal.PageSize))
	if err := s.agent.runCrashRecovery(t.Context()); err != nil {
		t.Fatal(err)
	}
	if verdict, loss := s.verdict(time.Hour), s.loss(); verdict != "within the limit" || loss != "1" {
		t.Errorf("the verdict is %q and the loss %q, want within the limit and 1", verdict, loss)
	}
}

// TestDamageBeforeMinimumRecoveryPoint demotes a crashed primary, which then has replayed WAL after its last checkpoint.
func TestDamageBeforeMinimumRecoveryPoint(t *testing.T) {
	s := crashAfter(t, "fork: "+insertRow, "second: "+insertRow, "tail: "+longRecord, "end: SELECT")
	torn := s.zero(s.at["tail"]+pgwal.PageSize, s.at["end"]+pgwal.PageSize)
	s.change(torn)
	if err := errors.Join(s.agent.markStandby(), s.agent.server.Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	s.waitTrue("SELECT pg_is_in_recovery()")
	if got := s.verdict(time.Hour); got != "within the limit" {
		t.Errorf("with a torn last record, the verdict is %q, want within the limit", got)
	}
	s.killServer(t)
	s.change(func(wal []byte) { torn(wal); s.flip("second")(wal) })
	if got := s.verdict(time.Hour); got != "damaged" {
		t.Errorf("with a damaged record, the verdict is %q, want damaged", got)
	}
}

// TestDamageInEarlierSegment checks that a candidate's WAL ends at a damaged record, although later segments are intact.
func TestDamageInEarlierSegment(t *testing.T) {
	s := crashAfter(t, "fork: "+insertRow, "second: "+insertRow, "SELECT pg_switch_wal()", insertRow, "SELECT pg_switch_wal()", "last: "+insertRow)
	if got, err := s.agent.walEndAfter(t.Context(), s.at["fork"], s.segment); err != nil || got <= s.at["last"] {
		t.Errorf("with intact WAL, walEndAfter = %v, %v; want an end after %v", got, err, s.at["last"])
	}
	for _, name := range []string{"fork", "second"} {
		s.change(s.flip(name))
		if got, err := s.agent.walEndAfter(t.Context(), s.at["fork"], s.segment); err != nil || got > s.at[name] || got+8 <= s.at[name] {
			t.Errorf("with damage at %v, walEndAfter = %v, %v; want that position", s.at[name], got, err)
		}
	}
}

// TestSurplusWithSegmentOfLaterTimeline gives a former primary its successor's first segment, as restore_command does at
// a start that then fails. The examination must still read the server's own commits.
func TestSurplusWithSegmentOfLaterTimeline(t *testing.T) {
	s := crashAfter(t, "fork: "+insertRow, pastLimit, insertRow)
	successor := append([]byte(nil), s.intact...)
	clear(successor[uint64(s.at["fork"])%s.segment:])
	dir := s.agent.server.WALDir()
	if err := errors.Join(os.WriteFile(filepath.Join(dir, pgwal.FileName(2, uint64(s.at["fork"])/s.segment, s.segment)), successor, 0o600),
		os.WriteFile(filepath.Join(dir, "00000002.history"), fmt.Appendf(nil, "1\t%v\tno recovery target specified\n", s.at["fork"]), 0o600)); err != nil {
		t.Fatal(err)
	}
	if verdict, loss := s.verdict(500*time.Millisecond), s.loss(); verdict != "above the limit" || loss != "2" {
		t.Errorf("the verdict is %q and the loss %q, want above the limit and 2", verdict, loss)
	}
}
