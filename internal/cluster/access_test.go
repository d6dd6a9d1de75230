package cluster

import (
	"net/netip"
	"testing"
)

func TestHasNetworks(t *testing.T) {
	own := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	s := &State{Networks: map[string][]netip.Prefix{"h1": own, "h2": nil}}
	for _, c := range []struct {
		member   string
		networks []netip.Prefix
		want     bool
	}{
		{"h1", own, true},
		{"h1", nil, false},
		{"h2", nil, true},
		{"h3", nil, false},
	} {
		if got := s.HasNetworks(c.member, c.networks); got != c.want {
			t.Errorf("HasNetworks(%s, %v) = %t, want %t", c.member, c.networks, got, c.want)
		}
	}
}
