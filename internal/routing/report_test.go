package routing

import (
	"os"
	"reflect"
	"strings"
	"testing"
)

func TestMerge(t *testing.T) {
	a, b := Database{Name: "app", Sessions: 2}, Database{Name: "app", Sessions: 3}
	a.AddReads(Standby, 5, 0, Example{Statement: "earlier"})
	a.AddReads(ByProxy, 5, 0, Example{})
	b.AddReads(Standby, 2, 2, Example{Statement: "current"})
	b.AddReads(Weight, 9, 1, Example{})
	b.Preparation = []Count{{Reason: "of a later release", Reads: 1}}
	a.AddPin(Pin{"LISTEN", 1, "UNLISTEN *"})
	b.AddPin(Pin{"LISTEN", 2, "UNLISTEN *"})
	want := Database{
		Name: "app", Reads: 16, OnStandbys: 7, Prepared: 5, Recent: 3, Sessions: 5, Pins: []Pin{{"LISTEN", 3, "UNLISTEN *"}},
		Routes: []Count{
			{"weight", 9, 1, Example{}, Weight.Meaning(), Weight.Advice()},
			{"standby", 7, 2, Example{Statement: "current"}, Standby.Meaning(), ""},
		},
		Preparation: []Count{{Reason: "pgproxy", Reads: 5, Meaning: ByProxy.Meaning()}, b.Preparation[0]},
	}
	if got := Merge([]Database{{Name: "other"}, a, b}); len(got) != 2 || !reflect.DeepEqual(got[0], want) {
		t.Errorf("Merge() = %+v, want %+v and the other database", got, want)
	}
}

func TestHints(t *testing.T) {
	for _, tt := range []struct {
		reason          Reason
		recent, standby uint64
		want            int
	}{{Transaction, 101, 100, 1}, {Transaction, 100, 100, 0}, {Transaction, 99, 0, 0}, {Weight, 999, 0, 0}, {NoStandby, 999, 0, 0}} {
		var d Database
		d.AddReads(tt.reason, 9999, tt.recent, Example{})
		d.AddReads(Standby, tt.standby, tt.standby, Example{})
		if got := d.Hints(); len(got) != tt.want {
			t.Errorf("%+v: Hints() = %q, want %d", tt, got, tt.want)
		}
	}
}

func TestManualListsReasons(t *testing.T) {
	page, err := os.ReadFile("../../docs/applications.md")
	if err != nil {
		t.Fatal(err)
	}
	for r := range All {
		if !strings.Contains(string(page), "| `"+r.String()+"`") {
			t.Errorf("docs/applications.md has no row for the reason %d (%v)", r, r)
		}
	}
}
