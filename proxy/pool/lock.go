package pool

import "sync"

// poolLock is the mutex of a Pool. It defers the callbacks of the waiters that are served while it is held. A callback
// wakes an event loop with a system call, which takes far longer than anything else that a statement does under the lock.
type poolLock struct {
	mutex sync.Mutex
	// first and last are the ends of the list of waiters whose callbacks are due. Waiter.nextServed links it.
	first, last *Waiter
}

// Lock locks l.
func (l *poolLock) Lock() { l.mutex.Lock() }

// callAfterUnlock makes Unlock call w.onGrant. The caller must hold l.
func (l *poolLock) callAfterUnlock(w *Waiter) {
	if l.first == nil {
		l.first = w
	} else {
		l.last.nextServed = w
	}
	l.last, w.nextServed = w, nil
}

// Unlock unlocks l, and then calls the callbacks in the order in which their waiters were served.
func (l *poolLock) Unlock() {
	w := l.first
	l.first, l.last = nil, nil
	l.mutex.Unlock()
	for w != nil {
		next := w.nextServed // the callback returns w to its owner, who may queue it again
		w.onGrant()
		w = next
	}
}
