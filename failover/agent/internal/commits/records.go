package commits

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// record is a line of pg_waldump, whose format is the same from PostgreSQL 13 to 19.
type record struct {
	manager string // resource manager, such as "Heap"
	length  uint32
	xid     uint32
	start   cluster.LSN
	kind    string // first word of the description, such as "INSERT"
	desc    string
}

// parseRecord returns false for a line that describes no record.
func parseRecord(line string) (r record, ok bool) {
	head, desc, found := strings.Cut(line, ", desc: ")
	words := strings.FieldsFunc(head, func(c rune) bool { return c == ' ' || c == ',' || c == '/' })
	// rmgr: Heap len (rec tot): 54 150 tx: 735 lsn: 0 0301F2A0 prev 0 0301F268
	if !found || len(words) < 12 || words[0] != "rmgr:" {
		return record{}, false
	}
	length, lengthErr := strconv.ParseUint(words[6], 10, 32)
	xid, xidErr := strconv.ParseUint(words[8], 10, 32)
	start, startErr := cluster.ParseLSN(words[10] + "/" + words[11])
	kind, _, _ := strings.Cut(desc, " ")
	r = record{manager: words[1], length: uint32(length), xid: uint32(xid), start: start, kind: kind, desc: desc}
	return r, lengthErr == nil && xidErr == nil && startErr == nil
}

// statistics has the file numbers of pg_statistic and pg_statistic_ext_data, with their indexes and TOAST tables. After a
// VACUUM FULL of those catalogs, an ANALYZE counts as an application's commit.
var statistics = []string{"2619", "2696", "2840", "2841", "3429", "3430", "3431", "3433"}

// cleanups begin the kinds of the records with which vacuum and page pruning change no visible row.
var cleanups = []string{"PRUNE", "CLEAN", "VACUUM", "VISIBLE", "FREEZE", "NEW_CID"}

var (
	blockReference = regexp.MustCompile(`blkref #\d+: rel \d+/\d+/(\d+)( fork fsm| fork vm)?`)
	emptyMessage   = regexp.MustCompile(`[ (]0 bytes\b`)
	nextXID        = regexp.MustCompile(`^RUNNING_XACTS nextXid (\d+)`)
	commitTime     = regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+`)
)

// harmless reports whether a transaction can write the record without changing an application's data.
func (r record) harmless() bool {
	switch r.manager + " " + r.kind {
	case "Heap INPLACE", "Storage TRUNCATE", "XLOG FPI_FOR_HINT", "Transaction INVALIDATION", "Transaction ASSIGNMENT",
		"Standby LOCK", "Standby INVALIDATIONS":
		return true
	case "LogicalMessage MESSAGE":
		return emptyMessage.MatchString(r.desc)
	}
	if r.manager == "Heap2" && slices.ContainsFunc(cleanups, func(kind string) bool { return strings.HasPrefix(r.kind, kind) }) {
		return true
	}
	blocks := blockReference.FindAllStringSubmatch(r.desc, -1)
	hasData := func(m []string) bool { return !slices.Contains(statistics, m[1]) && m[2] == "" }
	return len(blocks) > 0 && !slices.ContainsFunc(blocks, hasData)
}

// transactions follows a sequence of records, and recognizes the commits of applications.
type transactions struct {
	// firstWhole is the lowest transaction ID of which no record precedes the sequence, or 0 if none is known yet.
	firstWhole uint32
	wrote      map[uint32]bool // open transactions with a record that is not harmless
	end        cluster.LSN     // where the sequence continues
	doubtful   bool            // the last commit counts only because the sequence may lack its first records
}

// commits returns true if r, the next record, commits an application's transaction.
func (t *transactions) commits(r record) bool {
	switch {
	case r.kind == "RUNNING_XACTS" && t.firstWhole == 0:
		if m := nextXID.FindStringSubmatch(r.desc); m != nil {
			next, _ := strconv.ParseUint(m[1], 10, 32)
			t.firstWhole = uint32(next)
		}
	case r.manager == "Transaction" && r.kind == "COMMIT_PREPARED":
		t.doubtful = false
		return true
	case r.manager == "Transaction" && (r.kind == "COMMIT" || r.kind == "ABORT"):
		mayBeCut := len(r.desc) > maxLine/2
		whole := t.firstWhole != 0 && int32(r.xid-t.firstWhole) >= 0 && !mayBeCut
		wrote := false
		for _, xid := range append(r.subtransactions(), r.xid) {
			wrote = wrote || t.wrote[xid]
			delete(t.wrote, xid)
		}
		t.doubtful = !wrote
		return r.kind == "COMMIT" && (wrote || !whole)
	case r.xid != 0 && !t.wrote[r.xid] && !r.harmless():
		if t.wrote == nil {
			t.wrote = make(map[uint32]bool)
		}
		t.wrote[r.xid] = true
	}
	return false
}

// subtransactions returns the IDs that a commit or an abort lists.
func (r record) subtransactions() (xids []uint32) {
	_, list, _ := strings.Cut(r.desc, "; subxacts:")
	list, _, _ = strings.Cut(list, ";")
	for word := range strings.FieldsSeq(list) {
		if xid, err := strconv.ParseUint(word, 10, 32); err == nil {
			xids = append(xids, uint32(xid))
		}
	}
	return xids
}

// committedAt returns the time in a commit record that pg_waldump has printed in UTC.
func (r record) committedAt() (time.Time, error) {
	at, err := time.Parse(time.DateTime, commitTime.FindString(r.desc))
	if err != nil {
		return at, fmt.Errorf("read the time of the commit at %v: %w", r.start, err)
	}
	return at, nil
}
