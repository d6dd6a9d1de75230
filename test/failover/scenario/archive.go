package scenario

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// segmentSize is the size of the test cluster's WAL segments, which is PostgreSQL's default.
const segmentSize = 16 << 20

// segment identifies a WAL segment by its timeline and its number, counted from the start of the WAL.
type segment struct {
	timeline uint32
	number   uint64
}

const segmentsPerID = 1 << 32 / segmentSize

// String returns the segment's file name.
func (s segment) String() string {
	return fmt.Sprintf("%08X%08X%08X", s.timeline, s.number/segmentsPerID, s.number%segmentsPerID)
}

var segmentName = regexp.MustCompile(`^[0-9A-F]{24}$`)

// parseSegment parses the file name of a complete WAL segment.
func parseSegment(name string) (s segment, err error) {
	var high, low uint64
	if _, err := fmt.Sscanf(name, "%8X%8X%8X", &s.timeline, &high, &low); err != nil || !segmentName.MatchString(name) {
		return s, fmt.Errorf("%q is not the name of a WAL segment", name)
	}
	s.number = high*segmentsPerID + low
	return s, nil
}

// fork is one line of a timeline history file. It records the WAL position at which the cluster left a
// timeline.
type fork struct {
	timeline uint32
	at       uint64
}

// walPath describes the WAL that a restore must replay to get from a base backup to the final state of the
// cluster.
type walPath struct {
	first, last segment
	forks       []fork // history of last.timeline, oldest entry first
}

// parseForks parses the contents of a timeline history file.
func parseForks(history string) ([]fork, error) {
	var all []fork
	for line := range strings.Lines(history) {
		if strings.TrimSpace(line) == "" {
			continue
		}
		var f fork
		var high, low uint64
		if _, err := fmt.Sscanf(line, "%d %X/%X", &f.timeline, &high, &low); err != nil {
			return nil, fmt.Errorf("read timeline history %q: %w", line, err)
		}
		f.at = high<<32 | low
		all = append(all, f)
	}
	return all, nil
}

// reachesPast reports whether the segment with the given number contains WAL at or after the fork.
func (f fork) reachesPast(number uint64) bool { return (number+1)*segmentSize > f.at }

// segments returns the WAL segments that a restore reads. If a segment contains a timeline switch, the
// restore reads the file of the newer timeline.
func (p walPath) segments() []segment {
	var all []segment
	for number := p.first.number; number <= p.last.number; number++ {
		s := segment{p.last.timeline, number}
		if i := slices.IndexFunc(p.forks, func(f fork) bool { return !f.reachesPast(number) }); i >= 0 {
			s.timeline = p.forks[i].timeline
		}
		all = append(all, s)
	}
	return all
}

// holes returns an error that lists the segments and history files of the path that are missing from the
// archive, or nil if none is missing.
func (p walPath) holes(archive fs.FS) error {
	var needed []string
	for _, f := range append(slices.Clip(p.forks), fork{timeline: p.last.timeline}) {
		if f.timeline > p.first.timeline {
			needed = append(needed, fmt.Sprintf("%08X.history", f.timeline))
		}
	}
	for _, s := range p.segments() {
		needed = append(needed, s.String())
	}
	missing := slices.DeleteFunc(needed, func(name string) bool {
		_, err := fs.Stat(archive, name)
		return err == nil
	})
	if len(missing) > 0 {
		return fmt.Errorf("the archive lacks %s", strings.Join(missing, ", "))
	}
	return nil
}

// discarded checks that the archive received no discarded WAL after a failover. It returns an error for each
// segment that extends past the end of its timeline and was archived after a newer timeline had acknowledged
// one of the rows. Segments that were archived earlier are allowed, because nothing can keep a running
// primary from archiving them.
func (p walPath) discarded(archive fs.FS, rows []ledger.Row) error {
	entries, err := fs.ReadDir(archive, ".")
	if err != nil {
		return fmt.Errorf("list the archive: %w", err)
	}
	var errs []error
	for _, entry := range entries {
		s, err := parseSegment(entry.Name())
		if err != nil || !slices.ContainsFunc(p.forks, func(f fork) bool { return f.timeline == s.timeline && f.reachesPast(s.number) }) {
			continue
		}
		info, err := entry.Info()
		if err != nil {
			return fmt.Errorf("list the archive: %w", err)
		}
		if hadNewerTimeline(rows, s.timeline, info.ModTime()) {
			errs = append(errs, fmt.Errorf("%s has WAL past the fork of its timeline, and was archived at %s, after the next promotion", s, info.ModTime().Format(stamp)))
		}
	}
	return errors.Join(errs...)
}

// hadNewerTimeline reports whether any row was acknowledged on a timeline newer than the given one before the
// time at.
func hadNewerTimeline(rows []ledger.Row, timeline uint32, at time.Time) bool {
	old := fmt.Sprintf("%08X", timeline)
	return slices.ContainsFunc(rows, func(r ledger.Row) bool { return r.Outcome == ledger.Acked && r.Timeline() > old && r.Done.Before(at) })
}
