package lb

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"strconv"
)

// Snapshot caches the system catalogs of one database, so that a reload transfers and parses only new and
// changed rows. The zero value is ready to use. It is not safe for concurrent use. A reload has three steps:
//
//	missing := s.List(rows of ListQuery)
//	s.Add(kind, row) for each row of RowsQuery, for each kind in missing
//	s.Catalog()
type Snapshot struct {
	// Builtins is shared with the snapshots of other databases. If it is nil, nothing is shared.
	Builtins *Builtins
	// Server identifies one run of one server, from its start to its next restart. Databases with the same
	// Server and the same row versions of the built-in functions have identical built-in functions, which are
	// therefore transferred only once.
	Server string
	// Encoding is the database's server_encoding, in which the rows must be. The default is UTF8.
	Encoding string

	// rows holds the cached catalog rows. Those of the built-in functions are removed once they have moved to
	// the shared copy in builtins.
	rows map[rowKey]*snapshotRow
	// listing is a digest of the row versions of the built-in functions, as of the last call of List.
	listing [16]byte
	// builtins holds the shared built-in functions. If List finds no shared copy, it is nil until the next
	// call of Catalog.
	builtins *builtinFunctions
	last     *loadedCatalog
}

// loadedCatalog is a catalog together with the rows from which it was built. It is immutable.
type loadedCatalog struct {
	rows    map[rowKey]*snapshotRow
	catalog *Catalog
}

type rowKey struct {
	kind byte
	oid  uint32
	sub  int16
}

// builtin reports whether the row describes a built-in function.
func (k rowKey) builtin() bool { return k.kind == 'p' && k.oid < firstUserOID }

// snapshotRow is one cached catalog row. It is immutable after its contents have been fetched.
type snapshotRow struct {
	version uint32
	digest  [16]byte
	objects []*object
	read    bool
}

// Missing lists the rows of one kind that must be fetched.
type Missing struct {
	Kind byte
	OIDs []uint32
	All  bool // true if it is cheaper to fetch all rows of this kind
}

// List compares the result of ListQuery with the cached rows. It drops the rows that no longer exist and
// returns those that must be fetched.
func (s *Snapshot) List(listed []ListedRow) []Missing {
	if s.Builtins == nil {
		s.Builtins = new(Builtins)
	}
	s.listing = s.builtinListing(listed)
	s.builtins = s.Builtins.byListing.get(s.listing)
	relations := make(map[uint32]bool)
	zoned := make(map[uint32]uint32) // sum of the versions of each relation's rows of kind z
	for i := range listed {
		switch l := &listed[i]; l.Kind {
		case "r":
			relations[l.OID] = true
		case "z":
			zoned[l.Of] += l.Version*31 + uint32(l.Sub)
		}
	}
	rows := make(map[rowKey]*snapshotRow, len(s.rows))
	wanted := make(map[byte][]uint32)
	count := make(map[byte]int)
	for i := range listed {
		l := &listed[i]
		if l.Kind == "" || l.Kind == "z" || l.Of != 0 && !relations[l.Of] {
			continue // the row belongs to an unlisted relation, such as a temporary table
		}
		k := rowKey{l.Kind[0], l.OID, l.Sub}
		count[k.kind]++
		if k.builtin() && s.builtins != nil {
			continue
		}
		r, version := s.rows[k], l.Version
		if k.kind == 'r' {
			version += zoned[l.OID]
		}
		if r == nil || !r.read || r.version != version {
			r = &snapshotRow{version: version}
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

// builtinListing returns a digest of the server and the row versions of the built-in functions. The order of
// listed does not matter.
func (s *Snapshot) builtinListing(listed []ListedRow) [16]byte {
	var versions []uint64
	for i := range listed {
		if l := &listed[i]; l.Kind == "p" && l.OID < firstUserOID {
			versions = append(versions, uint64(l.OID)<<32|uint64(l.Version))
		}
	}
	slices.Sort(versions)
	b := append([]byte(s.Server), 0)
	for _, v := range versions {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	sum := sha256.Sum256(b)
	return [16]byte(sum[:16])
}

// Add caches a fetched row. It ignores rows that List did not report as missing.
func (s *Snapshot) Add(kind byte, row *Row) {
	k := rowKey{kind: kind, oid: row.OID}
	r := s.rows[k]
	if r == nil || r.read {
		return
	}
	r.read = true
	r.digest = digest(k, row.Of, row.Name, row.Refs, row.Texts)
	r.objects = parse(kind, row)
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
	_, _ = h.Write(b) // writing to a hash never fails
	copy(d[:], h.Sum(nil))
	return d
}

// Catalog returns the catalog for the cached rows. If their contents have not changed, it returns the same
// pointer as before.
func (s *Snapshot) Catalog() *Catalog {
	if s.Builtins == nil {
		s.List(nil)
	}
	if s.builtins == nil {
		s.separateBuiltins()
	}
	keys := sortedKeys(s.rows)
	encoding := cmp.Or(s.Encoding, encodingUTF8)
	id := contentID(digest(rowKey{}, 0, encoding, nil, []string{string(s.builtins.id[:])}), s.rows, keys)
	versions := slices.Clone(id[:])
	for _, k := range keys {
		versions = binary.BigEndian.AppendUint32(versions, s.rows[k].version)
	}
	sum := sha256.Sum256(versions)
	if s.last != nil && s.last.catalog.id == id {
		// The contents are unchanged but some row versions are new, so keep the catalog and store the new
		// rows.
		if !maps.Equal(s.rows, s.last.rows) {
			s.last = &loadedCatalog{rows: s.rows, catalog: s.last.catalog}
		}
	} else {
		s.last = s.Builtins.catalogs.share([16]byte(sum[:16]), func() *loadedCatalog {
			return &loadedCatalog{rows: s.rows, catalog: newCatalog(id, s.builtins, objectsOf(s.rows, keys), encoding)}
		})
	}
	s.rows = s.last.rows
	return s.last.catalog
}

// separateBuiltins moves the built-in functions from s.rows to s.Builtins, where other snapshots can share
// them.
func (s *Snapshot) separateBuiltins() {
	all := s.rows
	s.rows = make(map[rowKey]*snapshotRow)
	var keys []rowKey
	complete := true
	for _, k := range sortedKeys(all) {
		if k.builtin() {
			keys, complete = append(keys, k), complete && all[k].read
		} else {
			s.rows[k] = all[k]
		}
	}
	id := contentID([16]byte{}, all, keys)
	s.builtins = s.Builtins.byContent.share(id, func() *builtinFunctions { return newBuiltinFunctions(id, objectsOf(all, keys)) })
	if complete {
		s.Builtins.byListing.share(s.listing, func() *builtinFunctions { return s.builtins })
	}
}

func sortedKeys(rows map[rowKey]*snapshotRow) []rowKey {
	return slices.SortedFunc(maps.Keys(rows), func(a, b rowKey) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.oid, b.oid), cmp.Compare(a.sub, b.sub))
	})
}

// contentID returns a digest of base and the contents of the rows with these keys.
func contentID(base [16]byte, rows map[rowKey]*snapshotRow, keys []rowKey) [16]byte {
	h := sha256.New()
	_, _ = h.Write(base[:]) // writing to a hash never fails
	for _, k := range keys {
		_, _ = h.Write(rows[k].digest[:])
	}
	return [16]byte(h.Sum(nil)[:16])
}

func objectsOf(rows map[rowKey]*snapshotRow, keys []rowKey) []*object {
	objects := make([]*object, 0, len(keys))
	for _, k := range keys {
		objects = append(objects, rows[k].objects...)
	}
	return objects
}
