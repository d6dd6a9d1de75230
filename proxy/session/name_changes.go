package session

// op is a change of the session's names by a message that has not been answered.
type op struct {
	seq  uint64 // orders the changes, and identifies this one; never 0
	name string
	st   *statement // nil: the name becomes free
	prev uint64     // the change of the same name before it; 0: none
	done bool       // it was confirmed or cancelled
}

// nameChanges are the changes in flight. A pipeline may have a hundred thousand of them, so no method searches the list.
type nameChanges struct {
	ops     []op // from head on, with consecutive numbers; the first of them is not done
	head    int
	unnamed uint64            // the last change of the unnamed statement
	named   map[string]uint64 // the last change of each other name
}

func (c *nameChanges) empty() bool { return c == nil || len(c.ops) == 0 }

// at returns the change of that number, or nil if it has left the list.
func (c *nameChanges) at(seq uint64) *op {
	if c.empty() || seq < c.ops[c.head].seq || seq > c.ops[len(c.ops)-1].seq {
		return nil
	}
	return &c.ops[seq-c.ops[0].seq]
}

func (c *nameChanges) last(name string) uint64 {
	if name == "" {
		return c.unnamed
	}
	return c.named[name]
}

func (c *nameChanges) setLast(name string, seq uint64) {
	switch {
	case name == "":
		c.unnamed = seq
	case seq == 0:
		delete(c.named, name)
	case c.named == nil:
		c.named = map[string]uint64{name: seq}
	default:
		c.named[name] = seq
	}
}

// inFlight follows the changes of one name back from seq. It returns the first that is not done and not later than
// limit, or nil.
func (c *nameChanges) inFlight(seq, limit uint64) *op {
	o := c.at(seq)
	for o != nil && (o.done || o.seq > limit) {
		o = c.at(o.prev)
	}
	return o
}

// find returns the last change of a name that is not later than limit, or nil.
func (c *nameChanges) find(name []byte, limit uint64) *op {
	switch {
	case c.empty():
		return nil
	case len(name) == 0:
		return c.inFlight(c.unnamed, limit)
	}
	return c.inFlight(c.named[string(name)], limit)
}

// add appends a change. seq must be the next number.
func (c *nameChanges) add(seq uint64, name string, st *statement) {
	c.ops = append(c.ops, op{seq: seq, name: name, st: st, prev: c.last(name)})
	c.setLast(name, seq)
}

// remove takes a change off the list. It returns false if the change is not in flight.
func (c *nameChanges) remove(seq uint64) (removed op, ok bool) {
	o := c.at(seq)
	if o == nil || o.done {
		return op{}, false
	}
	removed = *o
	o.done, o.st = true, nil
	if c.last(o.name) == seq {
		before := uint64(0)
		if p := c.inFlight(o.prev, seq); p != nil {
			before = p.seq
		}
		c.setLast(o.name, before)
	}
	for c.head < len(c.ops) && c.ops[c.head].done {
		c.head++
	}
	const few = 64
	switch {
	case c.head == len(c.ops) && cap(c.ops) > few:
		*c = nameChanges{}
	case c.head == len(c.ops):
		c.ops, c.head = c.ops[:0], 0
	case c.head >= few && 2*c.head >= len(c.ops): // a pipeline may never be empty
		n := copy(c.ops, c.ops[c.head:])
		clear(c.ops[n:])
		c.ops, c.head = c.ops[:n], 0
	}
	return removed, true
}
