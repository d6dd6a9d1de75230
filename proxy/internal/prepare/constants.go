package prepare

import (
	"hash/maphash"
	"math/bits"
	"math/rand/v2"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/lb"
)

// fewValues is the number of values up to which a constant stays in the query string. Such a constant is often a status,
// whose values need different plans.
const fewValues = 8

const (
	valueSets = 1 << 12
	valueWays = 4
	valueBits = 40 // each value of a constant sets one of the lowest bits of its slot; the others hold a tag
	valueMask = 1<<valueBits - 1
)

// Constants remembers which constants of simple queries vary. It forgets
// entries at random if there are too many. It may count two values as one, but never one value twice. It is safe for
// concurrent use.
type Constants struct {
	seed   maphash.Seed
	values [valueSets][valueWays]atomic.Uint64
}

// NewConstants returns a Constants that has seen nothing.
func NewConstants() *Constants { return &Constants{seed: maphash.MakeSeed()} }

// KeepVarying counts the values of the constants that were found in sql, and removes those from found.List that have not
// shown more than fewValues. A constant is identified by scope, its number, and the text around all the constants. That text
// excludes comments, which would otherwise fill the memory if they differ for each request.
func (c *Constants) KeepVarying(scope uint32, sql []byte, found *lb.Constants) {
	shape, from, comments := uint64(scope), 0, found.Comments
	skip := func(start, end int) {
		for ; len(comments) > 0 && comments[0].Start < start; comments = comments[1:] {
			shape, from = mix(shape^maphash.Bytes(c.seed, sql[from:comments[0].Start])), comments[0].End
		}
		shape, from = mix(shape^maphash.Bytes(c.seed, sql[from:start])), end
	}
	for _, constant := range found.List {
		skip(constant.Start, constant.End)
	}
	skip(len(sql), len(sql))
	kept := found.List[:0]
	for i, constant := range found.List {
		if c.varies(mix(shape+uint64(i)), sql[constant.Start:constant.End]) {
			kept = append(kept, constant)
		}
	}
	found.List = kept
}

// varies counts a value of the constant with the given key, and reports whether the constant has shown enough values.
func (c *Constants) varies(key uint64, value []byte) bool {
	set, tag := &c.values[key%valueSets], key&^valueMask
	slot, seen := &set[rand.IntN(valueWays)], tag
	for i := range set {
		have := set[i].Load()
		if have != 0 && have&^valueMask == tag {
			slot, seen = &set[i], have
			break
		}
		if have == 0 {
			slot = &set[i]
		}
	}
	if bits.OnesCount64(seen&valueMask) > fewValues {
		return true
	}
	now := seen | 1<<(maphash.Bytes(c.seed, value)%valueBits)
	if now != seen {
		slot.Store(now)
	}
	return bits.OnesCount64(now&valueMask) > fewValues
}

// mix spreads each bit of n over the result. Different arguments give different results.
func mix(n uint64) uint64 {
	n *= golden
	n = (n ^ n>>32) * golden
	return n ^ n>>32
}
