package cluster

import "testing"

// TestEndOfUnprepared checks that the event does not claim that a failover is possible. The problem also ends when the
// only standby is lost.
func TestEndOfUnprepared(t *testing.T) {
	got := Problem{Kind: ProblemUnprepared, Backend: "h1"}.event(true).Text()
	if want := "the missing prerequisite for failover is no longer reported"; got != want {
		t.Errorf("the event is %q, want %q", got, want)
	}
}
