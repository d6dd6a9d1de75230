package netpoll

import (
	"testing"
	"time"
)

// TestLoad does the same work in 100 short iterations, which a connection with unread input joins into one run.
func TestLoad(t *testing.T) {
	const iterations, each = 100, time.Millisecond
	for _, flooded := range []bool{false, true} {
		l, _ := start(t)
		c := new(Conn)
		fd, peer := pair(t)
		left, done := iterations, make(chan struct{})
		must(t, l.Add(c, fd, &handler{readable: func(*Loop) bool {
			if left == 0 {
				return false
			}
			for end := threadTime() + each; threadTime() < end; {
			}
			if left--; left == 0 {
				close(done)
			} else if !flooded {
				c.Resume()
			}
			return flooded
		}}))
		_, err := peer.Write([]byte{1})
		must(t, err)
		<-done
		const total = iterations * each
		if got := l.TakeLoad(); got.CPU < total*8/10 || flooded != (got.Longest > total/2) {
			t.Errorf("flooded: %v: TakeLoad() = %+v, want about %v of CPU time, and as much in one run only if flooded", flooded, got, total)
		}
		if got := l.TakeLoad(); got.CPU > total/2 {
			t.Errorf("the next TakeLoad() = %+v, want only the rest", got)
		}
	}
}
