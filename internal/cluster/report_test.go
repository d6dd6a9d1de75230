package cluster

import (
	"slices"
	"testing"
	"time"
)

// TestLastReady gives the member h2 two probes of h1. The newer one has the position 200.
func TestLastReady(t *testing.T) {
	newer := func(s *scene) *ProbeResult { return &s.members["h2"].Probes[1] }
	checkScenes(t, func(s *scene) {
		s.members["h2"].Probes = []ProbeResult{
			{Backend: "h1", Address: "h1:5432", Ready: true, LSN: 100, Age: 2 * time.Second},
			{Backend: "h1", Address: "h1:5432", Ready: true, LSN: 200, Age: time.Second},
		}
	}, func(s *scene) LSN {
		o, _ := s.reports().LastReady(s.Backend("h1"))
		return o.LSN
	}, []sceneRow[LSN]{
		{"both ran their query", nil, 200},
		{"they are in the other order", func(s *scene) { slices.Reverse(s.members["h2"].Probes) }, 200},
		{"the newer one is of another backend", func(s *scene) { newer(s).Backend = "h3" }, 100},
		{"it went to another address", func(s *scene) { newer(s).Address = "old:5432" }, 100},
		{"it has failed", func(s *scene) { newer(s).Ready = false }, 100},
		{"the report has no time of receipt", func(s *scene) { s.members["h2"].At = time.Time{} }, 200},
	})
}

func TestLinkOnline(t *testing.T) {
	for l, want := range map[Link]bool{{Carrier: true, Gateway: true}: true, {Carrier: true}: false, {Gateway: true}: false} {
		if got := l.Online(); got != want {
			t.Errorf("%+v: Online() = %t, want %t", l, got, want)
		}
	}
}

func TestSameCertificateFault(t *testing.T) {
	f := CertificateFault{Backend: "h1", Text: "expired"}
	for other, want := range map[CertificateFault]bool{
		{Backend: "h1", Text: "expired", Since: testStart}: true,
		{Backend: "h2", Text: "expired"}:                   false,
		{Backend: "h1", Text: "unknown issuer"}:            false,
	} {
		if got := f.Same(other); got != want {
			t.Errorf("Same(%+v) = %t, want %t", other, got, want)
		}
	}
}
