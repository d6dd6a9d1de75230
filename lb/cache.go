package lb

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/routing"
)

// cache is a set-associative cache of verdicts. Each slot is an atomic pointer to an immutable entry, so a
// hit takes no lock and allocates nothing. The total size of the entries is limited. Eviction uses the CLOCK
// algorithm: a hand sweeps over the slots and removes the entries that have had no hit since its last pass.
type cache struct {
	slots []atomic.Pointer[entry] // the slots of all sets, stored one set after another
	mask  uint64                  // number of sets - 1
	limit int                     // maximum total size of the entries, in bytes

	mu struct {
		sync.Mutex
		bytes int
		hand  int
	}
}

const (
	ways = 4
	// typicalEntry is the assumed average size of an entry in bytes. It determines the number of slots.
	typicalEntry = 512
	// entryOverhead is the size of an entry in bytes, excluding its key and strings.
	entryOverhead = 512
	stringHeader  = 16
)

// entry is one cached verdict. The fields that every lookup reads come first, so that they share a CPU cache
// line.
type entry struct {
	hash           uint64
	key            []byte
	hit            atomic.Bool
	verdict        Verdict
	patternVerdict Verdict // verdict to use if the query string matches primary_patterns
}

func newEntry(hash uint64, key []byte, v Verdict) *entry {
	e := &entry{hash: hash, key: bytes.Clone(key), verdict: v, patternVerdict: v}
	e.patternVerdict.deny(routing.Configured, "primary_patterns")
	if v.Setter {
		e.patternVerdict.Hint = ToPrimary
	}
	return e
}

func (e *entry) size() int {
	v := &e.verdict
	n := entryOverhead + len(e.key) + len(v.Why) + len(v.Summary) + len(v.Name) + len(v.Setting) + len(v.Show)
	for _, names := range [][]string{v.Settings, v.Custom, v.AskedSettings, v.Executes, v.Named, v.Renames} {
		for _, name := range names {
			n += stringHeader + len(name)
		}
	}
	if c := v.Conditions; c != nil {
		n += entryOverhead + 2*len(c.Met.Reads.Buckets)
	}
	for range v.settingsRead {
		n += 4 * stringHeader // both verdicts have a list, and the catalog owns the names
	}
	return n + 2*(len(v.Reads.Buckets)+len(v.Writes.Buckets))
}

// newCache returns a cache of at most size bytes. If size is 0, the cache stores nothing.
func newCache(size int) *cache {
	sets := 1
	for sets*2*ways*typicalEntry <= size {
		sets *= 2
	}
	const slotSize = 8
	return &cache{
		slots: make([]atomic.Pointer[entry], sets*ways),
		mask:  uint64(sets - 1),
		limit: max(0, size-sets*ways*slotSize),
	}
}

func (c *cache) set(hash uint64) []atomic.Pointer[entry] {
	first := int(hash&c.mask) * ways
	return c.slots[first : first+ways]
}

// get returns the entry for key, or nil.
func (c *cache) get(hash uint64, key []byte) *entry {
	set := c.set(hash)
	for i := range set {
		e := set[i].Load()
		if e == nil || e.hash != hash || !bytes.Equal(e.key, key) {
			continue
		}
		if !e.hit.Load() { // avoid needless writes, so that CPU cores can share the cache line
			e.hit.Store(true)
		}
		return e
	}
	return nil
}

// put adds e to the cache, unless e is larger than a sixteenth of the size limit.
func (c *cache) put(e *entry) {
	if e.size() > c.limit/16 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	set := c.set(e.hash)
	victim := -1
	for i := range set {
		old := set[i].Load()
		switch {
		case old == nil:
			if victim < 0 || set[victim].Load() != nil {
				victim = i
			}
		case old.hash == e.hash && bytes.Equal(old.key, e.key):
			return // another session has already added this entry
		case victim < 0 && !old.hit.Load():
			victim = i
		}
	}
	if victim < 0 {
		victim = int(e.hash>>32) % ways
		for i := range set {
			set[i].Load().hit.Store(false)
		}
	}
	c.replace(&set[victim], e)
	for c.mu.bytes > c.limit {
		slot := &c.slots[c.mu.hand]
		c.mu.hand = (c.mu.hand + 1) % len(c.slots)
		if old := slot.Load(); old != nil && old != e && !old.hit.Swap(false) {
			c.replace(slot, nil)
		}
	}
}

// replace stores e in slot and updates the byte count. The caller must hold c.mu.
func (c *cache) replace(slot *atomic.Pointer[entry], e *entry) {
	if old := slot.Load(); old != nil {
		c.mu.bytes -= old.size()
	}
	if e != nil {
		c.mu.bytes += e.size()
	}
	slot.Store(e)
}
