package session

import (
	"sync"
)

// buffers hold the messages of a session while something is under way. An idle session has none: there
// are many more of those than of others.
type buffers struct {
	queued []message
	replay messageBuffer
}

// messageLog is a list of messages with their bytes.
type messageBuffer struct {
	buf      []byte
	messages []message // their offsets are places in buf
}

// clear empties the log. It does not keep large buffers for the next session.
func (l *messageBuffer) clear() {
	if clear(l.messages); cap(l.messages) > maxSpareMessages {
		l.messages = nil
	}
	if cap(l.buf) > maxWholeMessage {
		l.buf = nil
	}
	l.buf, l.messages = l.buf[:0], l.messages[:0]
}

// maxSpareMessages bounds the capacity of unused buffers. A pipeline of a hundred statements fits, with five messages for each.
const maxSpareMessages = 1024

var bufferPool = sync.Pool{New: func() any { return &buffers{} }}

// borrow must be called before a message is queued or logged.
func (c *Core) acquireBuffers() {
	if c.buffers == nil {
		c.buffers, _ = bufferPool.Get().(*buffers)
		c.input.queued = c.buffers.queued
		c.exchange.swapReplayBuffer(c.buffers.replay)
	}
}

// giveBuffersBack returns the buffers if nothing is under way.
func (c *Core) releaseBuffers() {
	b := c.buffers
	if b == nil || !c.exchange.holdsNoMessages() {
		return
	}
	if cap(c.input.queued) > maxSpareMessages {
		c.input.queued = nil
	}
	b.queued, b.replay = c.input.queued, c.exchange.swapReplayBuffer(messageBuffer{})
	c.buffers, c.input.queued = nil, nil
	bufferPool.Put(b)
}

// lendLog gives the log other buffers, and returns those that it had.
func (x *exchange) swapReplayBuffer(l messageBuffer) (was messageBuffer) {
	was, x.replay.messageBuffer = x.replay.messageBuffer, l
	return was
}

// nothingUnderWay reports that no message of the client is kept.
func (x *exchange) holdsNoMessages() bool {
	return len(x.input.queued) == 0 && len(x.replay.messages) == 0 && x.server[Primary].pending() == 0 && x.server[Standby].pending() == 0
}
