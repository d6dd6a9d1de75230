package pool

// A statement that cancels another one must not wait for the connection that its target holds. Its request is urgent:
// it passes the queue, and may exceed pool.size by one connection. The other limits still apply.
// The next release closes a connection, unless a further urgent request is waiting.

// Urgent returns a request like r that is urgent or not. It does not modify r.
func (r *Request) Urgent(urgent bool) *Request {
	if r.urgent == urgent {
		return r
	}
	next := *r
	next.urgent = urgent
	return &next
}

// advanceIfUrgent gives an urgent waiter a position ahead of all ordinary ones. p.mu must be held.
func (p *Pool) advanceIfUrgent(w *Waiter) {
	if w.request.urgent {
		p.mu.exchanges++
		w.seq = p.mu.exchanges
	}
}

// exceedsSize reports whether n more connections would exceed pool.size.
func (up *userPool) exceedsSize(n int) bool {
	excess := up.reserved + n - up.size - min(up.pinned, up.size)
	if excess != 1 {
		return excess > 1
	}
	first := up.waiting.Front()
	return first == nil || len(up.idle) > 0 || !first.Value.(*Waiter).request.urgent
}
