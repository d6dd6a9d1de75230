package core

// nameChange is the creation or removal of a prepared statement by a message that the server has not answered
// yet.
type nameChange struct {
	seq  uint64 // sequence number that orders and identifies the change; never 0
	name string
	st   *statement // new statement, or nil if the name is removed
	prev uint64     // seq of the previous change to the same name; 0 if none
	done bool       // the change was confirmed or canceled
}

// nameChanges holds the unconfirmed changes to a session's prepared statements. A pipeline may contain a
// hundred thousand of them, so no method scans the whole list.
type nameChanges struct {
	list    []nameChange // changes with consecutive seq values; list[head] is the oldest not done
	head    int
	unnamed uint64            // seq of the last change to the unnamed statement
	named   map[string]uint64 // seq of the last change to each named statement
}

func (c *nameChanges) empty() bool { return c == nil || len(c.list) == 0 }

// at returns the change with sequence number seq, or nil if it is no longer in the list.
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

// inFlight walks backward through the changes to one name, starting at seq. It returns the first unconfirmed
// change whose sequence number is at most limit, or nil.
func (c *nameChanges) inFlight(seq, limit uint64) *nameChange {
	o := c.at(seq)
	for o != nil && (o.done || o.seq > limit) {
		o = c.at(o.prev)
	}
	return o
}

// find returns the last unconfirmed change to name whose sequence number is at most limit, or nil.
func (c *nameChanges) find(name []byte, limit uint64) *nameChange {
	switch {
	case c.empty():
		return nil
	case len(name) == 0:
		return c.inFlight(c.unnamed, limit)
	}
	return c.inFlight(c.named[string(name)], limit)
}

// add appends a change. seq must be one higher than that of the previous change.
func (c *nameChanges) add(seq uint64, name string, st *statement) {
	c.list = append(c.list, nameChange{seq: seq, name: name, st: st, prev: c.last(name)})
	c.setLast(name, seq)
}

// remove marks a change as done and returns it. It returns false if the change is unknown or already done.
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
	case c.head >= few && 2*c.head >= len(c.list): // compact the list, because a busy pipeline may never drain
		n := copy(c.list, c.list[c.head:])
		clear(c.list[n:])
		c.list, c.head = c.list[:n], 0
	}
	return removed, true
}
