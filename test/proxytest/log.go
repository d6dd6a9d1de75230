package proxytest

import (
	"bytes"
	"slices"
	"sync"
)

// A logBuffer collects pgproxy's output.
type logBuffer struct {
	mu struct {
		sync.Mutex
		buf     bytes.Buffer
		awaited []awaitedText
	}
}

// An awaitedText is a string that a caller of Logged is waiting for.
type awaitedText struct {
	text   string
	logged chan struct{} // closed when text appears in the log
}

// Write implements io.Writer.
func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.awaited = slices.DeleteFunc(l.mu.awaited, func(a awaitedText) bool {
		old := l.mu.buf.Bytes()
		come := bytes.Contains(append(slices.Clone(old[max(0, len(old)-len(a.text)):]), b...), []byte(a.text))
		if come {
			close(a.logged)
		}
		return come
	})
	return l.mu.buf.Write(b)
}

// String returns the end of the log.
func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.mu.buf.Bytes()
	return string(b[max(0, len(b)-logLimit):])
}

// Logged returns a channel that is closed the next time pgproxy logs text.
func (p *Proxy) Logged(text string) <-chan struct{} {
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	logged := make(chan struct{})
	p.log.mu.awaited = append(p.log.mu.awaited, awaitedText{text, logged})
	return logged
}
