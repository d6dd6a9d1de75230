package notify

// Signal wakes a single receiving goroutine. If Set is called several times while the goroutine is busy, it
// is woken only once.
type Signal chan struct{}

// NewSignal returns a Signal that is not set.
func NewSignal() Signal { return make(Signal, 1) }

// Set wakes the receiving goroutine. It never blocks.
func (s Signal) Set() {
	select {
	case s <- struct{}{}:
	default:
	}
}
