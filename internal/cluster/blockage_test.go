package cluster

import (
	"testing"
	"time"
)

// TestBlockageMemory interrupts a long blockage with lost probes, each of which ends the evidence.
func TestBlockageMemory(t *testing.T) {
	at := func(second time.Duration) time.Time { return time.Unix(0, 0).Add(second * time.Second) }
	var w BlockageWatch
	for _, c := range []struct{ began, ended, want time.Duration }{
		{began: 0, ended: 10, want: 10},
		{began: 11, ended: 13, want: 10},
		{began: 30, ended: 31, want: 1},
	} {
		w.Failed(RejectedConnection, at(c.began))
		if got, want := w.Report(at(c.ended)).For, (c.ended-c.began)*time.Second; got != want {
			t.Errorf("the blockage from second %d has lasted for %v, want %v", c.began, got, want)
		}
		w.End(at(c.ended))
		if got, want := w.Report(at(c.ended)).For, c.want*time.Second; got != want {
			t.Errorf("after second %d, the member remembers a blockage of %v, want %v", c.ended, got, want)
		}
	}
}
