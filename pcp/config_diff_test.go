package pcp

import (
	"reflect"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestUnmetNeeds checks how config diff and promote list the collations and files that a host does not provide.
func TestUnmetNeeds(t *testing.T) {
	met := cluster.HostNeed{Database: "shop", Locale: "de_DE", Recorded: "2.36", Actual: "2.36"}
	newer := met
	newer.Actual = "2.41"
	leftOver := cluster.HostNeed{Database: "shop", File: "old.stop", Missing: true}
	locale := cluster.HostNeed{Database: "shop", Collation: "public.sv", Locale: "sv_SE", Missing: true}
	h1 := &cluster.ServerConfiguration{Needs: []cluster.HostNeed{met, leftOver}}
	h2 := &cluster.ServerConfiguration{Needs: []cluster.HostNeed{newer, locale, leftOver}}

	wantDiff := []Difference{
		{Key: "database.shop.collation.default", Values: map[string]string{"h1": "as needed", "h2": "version 2.41 instead of 2.36"}},
		{Key: "database.shop.collation.public.sv", Values: map[string]string{"h1": "as needed", "h2": "missing (locale sv_SE)"}},
	}
	if got := differences(map[string]cluster.HostConfiguration{"h1": {Server: h1}, "h2": {Server: h2}}); !reflect.DeepEqual(got, wantDiff) {
		t.Errorf("differences = %v, want %v", got, wantDiff)
	}
	want := []string{
		"after the switchover, the default collation of database shop has version 2.41 instead of 2.36, so its indexes must be rebuilt",
		"after the switchover, the collation public.sv of database shop is missing (locale sv_SE)",
	}
	if got := serverChanges("h1", "h2", h1, h2, false); !slices.Equal(got, want) {
		t.Errorf("a switchover to h2 changes %q, want %q", got, want)
	}
	if got := serverChanges("h2", "h1", h2, h1, false); len(got) > 0 {
		t.Errorf("a switchover to the host that matches changes %q, want nothing", got)
	}
}
