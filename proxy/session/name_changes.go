package session

// op is a change of the session's names by a message that has not been answered.
type nameChange struct {
	seq  uint64 // orders the changes, and identifies this one; never 0
	name string
	st   *statement // nil: the name becomes free
	prev uint64     // the change of the same name before it; 0: none
	done bool       // it was confirmed or cancelled
}

// nameChanges are the changes in flight. A pipeline may have a hundred thousand of them, so no method searches the list.
type nameChanges struct {
	list    []nameChange // from head on, with consecutive numbers; the first of them is not done
	head    int
	unnamed uint64            // the last change of the unnamed statement
	named   map[string]uint64 // the last change of each other name
}

func (c *nameChanges) empty() bool { return c == nil || len(c.list) == 0 }

// at returns the change of that number, or nil if it has left the list.
func (c *nameChanges) at(seq uint64) *nameChange {
	if c.empty() || seq < c.list[c.head].seq || seq > c.list[len(c.list)-1].seq {
		return nil
	}
	return &c.list[seq-c.list[0].seq]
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
func (c *nameChanges) inFlight(seq, limit uint64) *nameChange {
	o := c.at(seq)
	for o != nil && (o.done || o.seq > limit) {
		o = c.at(o.prev)
	}
	return o
}

// find returns the last change of a name that is not later than limit, or nil.
func (c *nameChanges) find(name []byte, limit uint64) *nameChange {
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
	c.list = append(c.list, nameChange{seq: seq, name: name, st: st, prev: c.last(name)})
	c.setLast(name, seq)
}

// remove takes a change off the list. It returns false if the change is not in flight.
func (c *nameChanges) remove(seq uint64) (removed nameChange, ok bool) {
	o := c.at(seq)
	if o == nil || o.done {
		return nameChange{}, false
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
	for c.head < len(c.list) && c.list[c.head].done {
		c.head++
	}
	const few = 64
	switch {
	case c.head == len(c.list) && cap(c.list) > few:
		*c = nameChanges{}
	case c.head == len(c.list):
		c.list, c.head = c.list[:0], 0
	case c.head >= few && 2*c.head >= len(c.list): // a pipeline may never be empty
		n := copy(c.list, c.list[c.head:])
		clear(c.list[n:])
		c.list, c.head = c.list[:n], 0
	}
	return removed, true
}
