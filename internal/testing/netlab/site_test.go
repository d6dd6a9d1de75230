package netlab

import (
	"testing"
	"time"
)

func TestSites(t *testing.T) {
	l := startLab(t)
	east, err := l.AddSite("10.77.1.1/24")
	must(t, err)
	west, err := l.AddSite("10.77.2.1/24")
	must(t, err)
	add := func(s *Site, name, ip string) *Host {
		h, err := s.Add(name, ip+"/24")
		must(t, err)
		serve(t, h, ip+":80")
		return h
	}
	h1, h2, h3 := add(east, "h1", "10.77.1.11"), add(east, "h2", "10.77.1.12"), add(west, "h3", "10.77.2.13")
	// reaches checks whether from can connect to another host, and returns the time that this took.
	reaches := func(from, to *Host, want bool) time.Duration {
		t.Helper()
		began := time.Now()
		err := dial(t, from, to.ip.String()+":80", map[bool]time.Duration{true: patience, false: refusal}[want])
		if (err == nil) != want {
			t.Fatalf("%s connects to %s: %v, want success = %t", from.Name, to.Name, err, want)
		}
		return time.Since(began)
	}
	near, far := patience, patience
	for range 10 { // the shortest times do not depend on the machine's load
		near, far = min(near, reaches(h1, h2, true)), min(far, reaches(h1, h3, true))
	}
	if near >= RoundTrip || far < RoundTrip || far >= 2*RoundTrip {
		t.Errorf("a round trip takes %v within a site and %v between sites, want %v only between them", near, far, RoundTrip)
	}
	t.Logf("a round trip takes %v within a site and %v between sites", near, far)

	east.Isolate()
	reaches(h1, h2, true)
	reaches(h1, h3, false)
	reaches(h3, h1, false)
	east.Reconnect()
	reaches(h3, h1, true)

	must(t, h1.CutFrom(h3, In))
	reaches(h1, h3, false)
	reaches(h2, h3, true)
	must(t, h1.Heal())
	reaches(h1, h3, true)

	must(t, h3.Cut())
	reaches(h1, h3, false)
	must(t, h3.Heal())
	reaches(h1, h3, true)
}
