package upstream

import (
	"testing"
	"time"
)

func TestConflictHintExpires(t *testing.T) {
	var c Conflicts
	now := time.Now()
	c.Note("h2", "app", now)
	for age, want := range map[time.Duration]int{23 * time.Hour: 1, 25 * time.Hour: 0} {
		if got := c.Hints(now.Add(age)); len(got) != want {
			t.Errorf("Hints after %v = %q, want %d", age, got, want)
		}
	}
}
