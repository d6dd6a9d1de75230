// Package notify wakes any number of goroutines when something has changed.
package notify

import "sync"

// Notifier broadcasts a change to all goroutines that are waiting for it. The zero value is ready to use.
type Notifier struct {
	mu struct {
		sync.Mutex
		next chan struct{} // closed by the next Notify; nil if no goroutine is waiting
	}
}

// Next returns a channel that the next call of Notify closes. To miss no change, readers must call Next
// before they read the state, and writers must change the state before they call Notify.
func (n *Notifier) Next() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.next == nil {
		n.mu.next = make(chan struct{})
	}
	return n.mu.next
}

// Notify wakes all waiting goroutines. It never blocks.
func (n *Notifier) Notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.next != nil {
		close(n.mu.next)
		n.mu.next = nil
	}
}
