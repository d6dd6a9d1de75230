package main

import (
	"testing"
	"time"
)

func TestRecoveryIgnoresTheBurstAfterAPause(t *testing.T) {
	var c commits
	origin := time.Unix(0, 0)
	add := func(server string, second, count time.Duration) {
		for i := range count {
			c = append(c, commit{origin.Add(second*time.Second + i*time.Second/count), server})
		}
	}
	add("old", 0, 100)
	add("new", 3, 300)
	for second := range time.Duration(steadySeconds) {
		if _, back, ok := c.recovery("old", 100); ok {
			t.Fatalf("after %d steady seconds, the rate is back at %v, want not yet", second, back.Sub(origin))
		}
		add("new", 6+second, 90)
	}
	stopped, back, ok := c.recovery("old", 100)
	if !ok || stopped.Sub(origin) != 990*time.Millisecond || back.Sub(origin) != 6*time.Second {
		t.Errorf("recovery() = %v, %v, %t, want 990ms, 6s, true", stopped.Sub(origin), back.Sub(origin), ok)
	}
}
