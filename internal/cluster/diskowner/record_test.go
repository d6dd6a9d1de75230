package diskowner_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

func must(t *testing.T) func(diskowner.Disk, error) diskowner.Disk {
	return func(d diskowner.Disk, err error) diskowner.Disk {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
}

func refused(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got %v, want an error with %q", err, want)
	}
}

// pair returns a disk that h1 owns and that is up to date on both h1 and h2.
func pair(t *testing.T) diskowner.Disk {
	t.Helper()
	d := must(t)(diskowner.Disk{Hosts: []string{"h1", "h2"}}.Give("h1"))
	return must(t)(d.Rejoin("h1", 1, "h2", 5))
}

func TestOnlyACurrentDiskIsGiven(t *testing.T) {
	d := must(t)(pair(t).Rely("h1", 1, "h1", 10))
	_, err := d.Give("h2")
	refused(t, err, "the disk of h2 lacks commits that were acknowledged")
	_, err = d.Give("h3")
	refused(t, err, "h3 is not a host of the DRBD disk")
	if d = must(t)(d.Give("h1")); d.Term != 2 {
		t.Errorf("term %d, want 2", d.Term)
	}
}

func TestOnlyTheHolderMayRelyOnOneDisk(t *testing.T) {
	d := must(t)(pair(t).Give("h2"))
	_, err := d.Rely("h1", 1, "h1", 10)
	refused(t, err, `h1 does not own the disk in term 1: the owner is "h2", in term 2`)
	if !slices.Contains(d.Current, "h1") {
		t.Errorf("current is %v; h1 still has everything", d.Current)
	}
	// After the disk returns to h1, a request from h1's first term is still rejected.
	d = must(t)(d.Give("h1"))
	_, err = d.Rely("h1", 1, "h1", 11)
	refused(t, err, "in term 3")
	if d = must(t)(d.Rely("h1", 3, "h1", 12)); !slices.Equal(d.Current, []string{"h1"}) {
		t.Errorf("current is %v, want h1 alone", d.Current)
	}
}

// TestALateLookDoesNotRejoin checks that a delayed observation from before the owner continued alone does not
// mark the other disk as up to date.
func TestALateLookDoesNotRejoin(t *testing.T) {
	d := must(t)(pair(t).Rely("h1", 1, "h1", 10))
	_, err := d.Rejoin("h1", 1, "h2", 9)
	refused(t, err, "to only one disk since")
	d = must(t)(d.Rejoin("h1", 1, "h2", 10))
	d = must(t)(d.Rely("h1", 1, "h1", 20)) // the link broke again
	_, err = d.Rejoin("h1", 1, "h2", 19)
	refused(t, err, "to only one disk since")
}

func TestChangesShareNothing(t *testing.T) {
	a := must(t)(diskowner.Disk{Hosts: []string{"h1", "h2", "h3"}}.Give("h1"))
	a.Current = slices.Grow(a.Current, 4)
	b, c := must(t)(a.Rejoin("h1", 1, "h2", 1)), must(t)(a.Rejoin("h1", 1, "h3", 1))
	if !slices.Equal(b.Current, []string{"h1", "h2"}) || !slices.Equal(c.Current, []string{"h1", "h3"}) {
		t.Errorf("one change has altered another: %v, %v", b.Current, c.Current)
	}
}

// TestAFailedDiskOfTheHolder checks that only h2 can take over after the owner's disk has failed and writes
// go only to h2.
func TestAFailedDiskOfTheHolder(t *testing.T) {
	d := must(t)(pair(t).Rely("h1", 1, "h2", 10))
	_, err := d.Give("h1")
	refused(t, err, "the disk of h1 lacks commits")
	_, err = d.Rely("h1", 1, "h1", 11)
	refused(t, err, "the disk of h1 lacks commits")
	must(t)(d.Give("h2"))
}

// TestAcceptedHost checks that an operator can let an outdated host take over, and that Current stays
// accurate throughout.
func TestAcceptedHost(t *testing.T) {
	d := must(t)(pair(t).Rely("h1", 1, "h1", 10))
	_, err := d.Accept("h3")
	refused(t, err, "h3 is not a host of the DRBD disk")
	_, err = d.Accept("h1")
	refused(t, err, "it can take over without --accept-loss")

	accepted := must(t)(d.Accept("h2"))
	if w := accepted.Withdraw(); w.MayHold("h2") == "" {
		t.Error("the order was withdrawn, and h2 may hold the disk")
	}
	if back := must(t)(accepted.Give("h1")); back.MayHold("h2") == "" {
		t.Error("h1 has taken over again, and h2 still may")
	}
	d = must(t)(accepted.Give("h2"))
	if !slices.Equal(d.Current, []string{"h1"}) || d.Withdraw().Accepted != "h2" || d.MayHold("h1") != "" {
		t.Errorf("got %+v; h1 has everything until h2 writes, and h2 may go on", d)
	}
	if d = must(t)(d.Rely("h2", 2, "h2", 20)); !slices.Equal(d.Current, []string{"h2"}) || d.Accepted != "" || d.MayHold("h1") == "" {
		t.Errorf("got %+v, want only the disk of h2 to count", d)
	}
}
