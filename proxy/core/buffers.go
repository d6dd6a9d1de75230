package core

import (
	"sync"
)

// buffers holds a session's queued and replayable messages. An idle session returns its buffers to bufferPool
// to save memory, because most sessions are idle.
type buffers struct {
	queued []message
	replay messageBuffer
	query  *parameterized // nil until a simple query may be prepared
	// commands is a copy of the queued Query message if that waits and may consist of commands (commands.go).
	commands []byte
}

// messageBuffer is a list of messages together with their bytes.
type messageBuffer struct {
	buf      []byte
	messages []message // each message's offset refers to buf
}

// clear empties the buffer. It drops large slices instead of keeping them for the next session.
func (l *messageBuffer) clear() {
	if clear(l.messages); cap(l.messages) > maxSpareMessages {
		l.messages = nil
	}
	if cap(l.buf) > maxWholeMessage {
		l.buf = nil
	}
	l.buf, l.messages = l.buf[:0], l.messages[:0]
}

// maxSpareMessages is the capacity of the largest message slice that is kept for reuse. It is enough for a
// pipeline of a hundred statements with five messages each.
const maxSpareMessages = 1024

var bufferPool = sync.Pool{New: func() any { return &buffers{} }}

// acquireBuffers takes buffers from bufferPool if the session has none. It must be called before a message is
// queued or recorded for replay.
func (c *Core) acquireBuffers() {
	if c.buffers == nil {
		c.buffers, _ = bufferPool.Get().(*buffers)
		c.input.queued = c.buffers.queued
		c.exchange.swapReplayBuffer(c.buffers.replay)
	}
}

// releaseBuffers returns the session's buffers to bufferPool if no message is queued or in flight.
func (c *Core) releaseBuffers() {
	b := c.buffers
	if b == nil || !c.exchange.holdsNoMessages() {
		return
	}
	if cap(c.input.queued) > maxSpareMessages {
		c.input.queued = nil
	}
	if cap(b.commands) > maxSpare {
		b.commands = nil
	}
	b.queued, b.replay = c.input.queued, c.exchange.swapReplayBuffer(messageBuffer{})
	c.buffers, c.input.queued = nil, nil
	bufferPool.Put(b)
}

// swapReplayBuffer replaces the storage of the replay buffer with l and returns the previous storage.
func (x *exchange) swapReplayBuffer(l messageBuffer) (was messageBuffer) {
	was, x.replay.messageBuffer = x.replay.messageBuffer, l
	return was
}

// holdsNoMessages reports whether no message is queued, in flight or kept for replay.
func (x *exchange) holdsNoMessages() bool {
	return len(x.input.queued) == 0 && len(x.replay.messages) == 0 && x.server[Primary].pending() == 0 && x.server[Standby].pending() == 0
}
