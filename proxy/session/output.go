package session

// Output collects what one call of the core has for one peer. It refers to ranges of the input, and has
// a copy of what the core has made itself.
type Output struct {
	ranges []outputRange
	own    []byte // its bytes stay valid until something is added after Take
}

// run is a range of the input or, if own is set, of Output.own.
type outputRange struct {
	from, to int
	own      bool
}

// maxSpare bounds the buffer in bytes that an output keeps for later.
const maxSpare = 4 << 10

// Empty reports whether there is nothing to write.
func (o *Output) Empty() bool { return len(o.ranges) == 0 }

// Take appends the pieces to write to dst, in order, and empties the output. input is the slice that
// was given to the call which filled the output. The pieces refer to it and to a buffer of the output,
// and are valid until the next call of the core. A driver that writes later takes the buffer over by
// Swap.
func (o *Output) Take(dst [][]byte, input []byte) [][]byte {
	for _, r := range o.ranges {
		if r.own {
			dst = append(dst, o.own[r.from:r.to])
		} else {
			dst = append(dst, input[r.from:r.to])
		}
	}
	o.ranges = o.ranges[:0]
	return dst
}

// Swap returns the buffer of the pieces that were taken last. The output goes on with spare, whose
// bytes nobody may need any more; nil will do.
func (o *Output) Swap(spare []byte) (own []byte) {
	own, o.own = o.own, spare[:0]
	return own
}

// discard empties the output.
func (o *Output) discard() { o.ranges = o.ranges[:0] }

// outputEnd is a place up to which an output can be cut.
type outputEnd struct{ ranges, to int }

func (o *Output) end() outputEnd {
	if n := len(o.ranges); n > 0 {
		return outputEnd{ranges: n, to: o.ranges[n-1].to}
	}
	return outputEnd{}
}

// cut drops what was put out behind that end. Nothing was taken since.
func (o *Output) truncate(to outputEnd) {
	o.ranges = o.ranges[:to.ranges]
	if to.ranges > 0 {
		o.ranges[to.ranges-1].to = to.to
	}
}

// forward adds a range of the input.
func (o *Output) forward(from, to int) { o.add(from, to, false) }

// write adds a copy of b.
func (o *Output) write(b []byte) { o.written(append(o.buffer(), b...)) }

// buffer returns the buffer to which the core appends what it makes itself. written must follow.
func (o *Output) buffer() []byte {
	switch {
	case len(o.ranges) > 0:
	case cap(o.own) > maxSpare:
		o.own = nil
	default:
		o.own = o.own[:0]
	}
	return o.own
}

// written adds what was appended to buffer.
func (o *Output) written(own []byte) {
	from := len(o.own)
	o.own = own
	o.add(from, len(own), true)
}

func (o *Output) add(from, to int, own bool) {
	if from == to {
		return
	}
	if k := len(o.ranges) - 1; k >= 0 && o.ranges[k].own == own && o.ranges[k].to == from {
		o.ranges[k].to = to
		return
	}
	o.ranges = append(o.ranges, outputRange{from, to, own})
}
