package datadir

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// Control is the parsed output of pg_controldata.
type Control struct {
	State       string
	SystemID    uint64
	Checkpoint  cluster.LSN // position of the latest checkpoint record
	Redo        cluster.LSN // redo position of the latest checkpoint
	Timeline    uint32      // timeline of the latest checkpoint
	minRecovery cluster.LSN // minimum recovery point; a standby has replayed at least this far
	minTimeline uint32
	SegmentSize uint64 // size of a WAL segment in bytes
	Checksums   bool
	Rewindable  bool
	// Limits holds max_connections and the other settings that a standby must not set lower than the primary.
	// The values are those of the primary that wrote the WAL.
	Limits Limits
}

// ParseControl parses the untranslated output of pg_controldata from PostgreSQL 13 to 19.
func ParseControl(text string) (Control, error) {
	var c Control
	fields := make(map[string]string)
	for s := bufio.NewScanner(strings.NewReader(text)); s.Scan(); {
		if key, value, ok := strings.Cut(s.Text(), ":"); ok {
			fields[key] = strings.TrimSpace(value)
		}
	}
	var firstErr error
	get := func(key string) string {
		value, ok := fields[key]
		if !ok && firstErr == nil {
			firstErr = fmt.Errorf("read pg_controldata: no line %q", key)
		}
		return value
	}
	number := func(key string, bits int) uint64 {
		n, err := strconv.ParseUint(get(key), 10, bits)
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("read pg_controldata: %s: %w", key, err)
		}
		return n
	}
	lsn := func(key string) cluster.LSN {
		l, err := cluster.ParseLSN(get(key))
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("read pg_controldata: %s: %w", key, err)
		}
		return l
	}
	c.State = get("Database cluster state")
	c.SystemID = number("Database system identifier", 64)
	c.Checkpoint = lsn("Latest checkpoint location")
	c.Redo = lsn("Latest checkpoint's REDO location")
	c.Timeline = uint32(number("Latest checkpoint's TimeLineID", 32))
	c.minRecovery = lsn("Minimum recovery ending location")
	c.minTimeline = uint32(number("Min recovery ending loc's timeline", 32))
	c.SegmentSize = number("Bytes per WAL segment", 64)
	c.Checksums = get("Data page checksum version") != "0"
	c.Rewindable = get("wal_log_hints setting") == "on" || c.Checksums
	for i, l := range StandbyLimits {
		c.Limits[i] = number(l.control, 31)
	}
	return c, firstErr
}

// Clean reports whether the server was shut down cleanly, as a primary or as a standby.
func (c Control) Clean() bool {
	return c.State == "shut down" || c.State == "shut down in recovery"
}

// WasPrimary reports whether the server last ran as a primary.
func (c Control) WasPrimary() bool {
	return c.State != "shut down in recovery" && c.State != "in archive recovery"
}

// End returns the end of the WAL and its timeline, as far as the control file shows. The result is exact for
// a cleanly shut down primary, because no WAL follows its shutdown checkpoint.
func (c Control) End(dataDir string) (cluster.LSN, uint32, error) {
	if c.State == "shut down" {
		length, err := recordLength(dataDir, c)
		if err != nil {
			return 0, 0, err
		}
		return RecordEnd(c.Checkpoint, length, c.SegmentSize), c.Timeline, nil
	}
	if c.minRecovery > c.Checkpoint {
		return c.minRecovery, c.minTimeline, nil
	}
	return c.Checkpoint, c.Timeline, nil
}

// Flushed returns a position that the server's valid WAL reaches even after a crash. It lies after the start of the latest
// checkpoint record, because PostgreSQL flushes the WAL before it updates the control file.
func (c Control) Flushed() cluster.LSN { return max(c.Checkpoint+1, c.minRecovery) }

// NewestTimeline returns the newest timeline that the server is known to have written or replayed.
func (c Control) NewestTimeline() uint32 { return max(c.Timeline, c.minTimeline) }

// recordLength reads the length of the latest checkpoint record from the WAL. The length is the first field
// of the record header and never spans two pages (XLogRecord in access/xlogrecord.h).
func recordLength(dataDir string, c Control) (uint32, error) {
	name := filepath.Join(dataDir, "pg_wal", pgwal.FileName(c.Timeline, uint64(c.Checkpoint)/c.SegmentSize, c.SegmentSize))
	f, err := os.Open(name)
	if err != nil {
		return 0, fmt.Errorf("read shutdown checkpoint: %w", err)
	}
	defer f.Close()
	var raw [4]byte
	if _, err := f.ReadAt(raw[:], int64(uint64(c.Checkpoint)%c.SegmentSize)); err != nil {
		return 0, fmt.Errorf("read shutdown checkpoint: %w", err)
	}
	n := binary.LittleEndian.Uint32(raw[:])
	if n < 24 || n > 1<<20 {
		return 0, fmt.Errorf("read shutdown checkpoint at %v: its record has %d bytes", c.Checkpoint, n)
	}
	return n, nil
}
