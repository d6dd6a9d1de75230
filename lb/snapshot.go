package lb

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"strconv"
	"sync"
)

// Snapshot caches the system catalogs of one database, so that a further reading
// transfers and parses only what is new. The zero value is ready. It is used by one goroutine at a
// time:
//
//	missing := s.List(rows of ListQuery)
//	s.Add(kind, rows of RowsQuery) for each kind that is missing
//	s.Catalog()
type Snapshot struct {
	// Builtins are shared with the snapshots of other databases; nil: they are not.
	Builtins *Builtins

	rows map[rowKey]*snapshotRow
	last *Catalog
}

// Builtins are PostgreSQL's own objects, which are the same in all databases of one version and are
// most of what an ordinary database has. The zero value is ready, and safe for concurrent use.
type Builtins struct {
	byDigest sync.Map // of a row: its []*object, which nobody changes
}

// parse returns what a row says, parsed once for all databases where it is PostgreSQL's.
func (b *Builtins) parse(kind byte, row *Row, digest [16]byte) []*object {
	if b == nil || row.OID >= firstUserOID {
		return parse(kind, row)
	}
	if known, ok := b.byDigest.Load(digest); ok {
		return known.([]*object)
	}
	known, _ := b.byDigest.LoadOrStore(digest, parse(kind, row))
	return known.([]*object)
}

type rowKey struct {
	kind byte
	oid  uint32
	sub  int16
}

type snapshotRow struct {
	version uint32
	digest  [16]byte
	objects []*object
	read    bool
}

// Missing are rows of one kind that are to be read.
type Missing struct {
	Kind byte
	OIDs []uint32
	All  bool // it costs less to read all rows of the kind
}

// List compares what ListQuery has returned with the cached rows, drops those that are gone, and
// returns what is to be read.
func (s *Snapshot) List(listed []ListedRow) []Missing {
	relations := make(map[uint32]bool)
	for i := range listed {
		if listed[i].Kind == "r" {
			relations[listed[i].OID] = true
		}
	}
	rows := make(map[rowKey]*snapshotRow, len(listed))
	wanted := make(map[byte][]uint32)
	count := make(map[byte]int)
	for i := range listed {
		l := &listed[i]
		if l.Kind == "" || l.Of != 0 && !relations[l.Of] {
			continue // of a temporary table
		}
		k := rowKey{l.Kind[0], l.OID, l.Sub}
		count[k.kind]++
		r := s.rows[k]
		if r == nil || r.version != l.Version {
			r = &snapshotRow{version: l.Version}
			switch k.kind {
			case 'h':
				r.objects = []*object{{kind: objectInheritance, of: l.Of, to: l.To}}
			case 'a':
				r.objects = []*object{{kind: objectColumn, of: l.Of, to: l.To}}
			case 'e':
				r.objects = []*object{{kind: objectMember, oid: l.OID, to: l.To}}
			}
			if r.objects != nil {
				r.read = true
				r.digest = digest(k, l.Of, strconv.Itoa(int(l.To)), nil, nil)
			}
		}
		if !r.read {
			wanted[k.kind] = append(wanted[k.kind], l.OID)
		}
		rows[k] = r
	}
	s.rows = rows
	missing := make([]Missing, 0, len(wanted))
	for kind, oids := range wanted {
		missing = append(missing, Missing{Kind: kind, OIDs: oids, All: len(oids) > 100 && len(oids) > count[kind]/4})
	}
	slices.SortFunc(missing, func(a, b Missing) int { return int(a.Kind) - int(b.Kind) })
	return missing
}

// Add caches a row. One that was not listed is left out.
func (s *Snapshot) Add(kind byte, row *Row) {
	k := rowKey{kind: kind, oid: row.OID}
	r := s.rows[k]
	if r == nil || r.read {
		return
	}
	r.read = true
	r.digest = digest(k, row.Of, row.Name, row.Refs, row.Texts)
	r.objects = s.Builtins.parse(kind, row, r.digest)
}

func digest(k rowKey, of uint32, name string, refs []uint32, texts []string) (d [16]byte) {
	h := sha256.New()
	var b []byte
	b = append(b, k.kind)
	b = binary.BigEndian.AppendUint32(b, k.oid)
	b = binary.BigEndian.AppendUint16(b, uint16(k.sub))
	b = binary.BigEndian.AppendUint32(b, of)
	b = binary.BigEndian.AppendUint32(b, uint32(len(name)))
	b = append(b, name...)
	for _, ref := range refs {
		b = binary.BigEndian.AppendUint32(b, ref)
	}
	for _, text := range texts {
		b = binary.BigEndian.AppendUint32(b, uint32(len(text)))
		b = append(b, text...)
	}
	_, _ = h.Write(b) // a hash never fails
	copy(d[:], h.Sum(nil))
	return d
}

// Catalog returns the catalog of the rows. It is the last one when they say the same.
func (s *Snapshot) Catalog() *Catalog {
	keys := slices.SortedFunc(maps.Keys(s.rows), func(a, b rowKey) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.oid, b.oid), cmp.Compare(a.sub, b.sub))
	})
	h := sha256.New()
	for _, k := range keys {
		_, _ = h.Write(s.rows[k].digest[:]) // a hash never fails
	}
	id := [16]byte(h.Sum(nil)[:16])
	if s.last != nil && s.last.id == id {
		return s.last
	}
	objects := make([]*object, 0, len(keys))
	for _, k := range keys {
		objects = append(objects, s.rows[k].objects...)
	}
	s.last = newCatalog(id, objects)
	return s.last
}
