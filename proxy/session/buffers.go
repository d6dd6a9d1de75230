package session

import (
	"sync"
)

// buffers hold the messages of a session while something is under way. An idle session has none: there
// are many more of those than of others.
type buffers struct {
	queued    []message
	replayLog messageLog
}

// messageLog is a list of messages with their bytes.
type messageLog struct {
	buf      []byte
	messages []message // their offsets are places in buf
}

// clear empties the log. It does not keep large buffers for the next session.
func (l *messageLog) clear() {
	if clear(l.messages); cap(l.messages) > maxSpareMessages {
		l.messages = nil
	}
	if cap(l.buf) > maxWhole {
		l.buf = nil
	}
	l.buf, l.messages = l.buf[:0], l.messages[:0]
}

// maxSpareMessages bounds the capacity of unused buffers. A pipeline of a hundred statements fits, with five messages for each.
const maxSpareMessages = 1024

var sparePool = sync.Pool{New: func() any { return &buffers{} }}

// borrow must be called before a message is queued or logged.
func (c *Core) borrow() {
	if c.buffers == nil {
		c.buffers, _ = sparePool.Get().(*buffers)
		c.input.queued = c.buffers.queued
		c.exchange.lendLog(c.buffers.replayLog)
	}
}

// giveBuffersBack returns the buffers if nothing is under way.
func (c *Core) giveBuffersBack() {
	b := c.buffers
	if b == nil || !c.exchange.nothingUnderWay() {
		return
	}
	if cap(c.input.queued) > maxSpareMessages {
		c.input.queued = nil
	}
	b.queued, b.replayLog = c.input.queued, c.exchange.lendLog(messageLog{})
	c.buffers, c.input.queued = nil, nil
	sparePool.Put(b)
}

// lendLog gives the log other buffers, and returns those that it had.
func (x *exchange) lendLog(l messageLog) (was messageLog) {
	was, x.log.messageLog = x.log.messageLog, l
	return was
}

// nothingUnderWay reports that no message of the client is kept.
func (x *exchange) nothingUnderWay() bool {
	return len(x.input.queued) == 0 && len(x.log.messages) == 0 && x.server[Primary].pending() == 0 && x.server[Standby].pending() == 0
}
