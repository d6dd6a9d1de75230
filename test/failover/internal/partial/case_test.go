package partial

import (
	"math"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func one(t *testing.T, name string) Case {
	t.Helper()
	found, err := Parse(name, 1)
	if err != nil || len(found) != 1 {
		t.Fatalf("Parse(%q) = %v, %v; want one case", name, found, err)
	}
	return found[0]
}

func TestFaultsAreTheWholeProduct(t *testing.T) {
	count, names := map[Kind]int{}, map[string]bool{}
	for _, f := range Faults() {
		count[f.Kind]++
		if names[f.String()] {
			t.Errorf("%s is generated twice", f)
		}
		names[f.String()] = true
	}
	want := map[Kind]int{
		Credential: 3 * 3,
		Process:    7 + 2 + 2*6,     // the primary's processes, its walsenders, and the standbys' processes
		Link:       (6*2 + 3*2) * 2, // two ports per ordered pair of hosts, two client links per host, two directions
		Directory:  3 * 3 * 3,

		SharedMemory: 1,
		Network:      3 * 13,
	}
	if !reflect.DeepEqual(count, want) {
		t.Errorf("faults by kind: %v, want %v", count, want)
	}
	if n := len(Singles(1, math.MaxInt)); n != 3*len(names) {
		t.Errorf("%d singles for %d faults in three modes", n, len(names))
	}
}

func TestSeedDecidesTheDraw(t *testing.T) {
	pairs := Pairs(7, 100)
	if !reflect.DeepEqual(pairs, Pairs(7, 100)) || reflect.DeepEqual(pairs, Pairs(8, 100)) {
		t.Error("the draw does not follow the seed")
	}
	seen, placements := map[string]bool{}, map[[2]Role]bool{}
	for _, c := range pairs {
		seen[c.unplaced()], placements[[2]Role{c.VIP, c.Leader}] = true, true
		if len(c.Faults) != 2 || c.Faults[0].rank() > c.Faults[1].rank() {
			t.Errorf("%s is not a pair in the order of injection", c)
		}
	}
	if len(seen) != 100 || len(placements) != 9 {
		t.Errorf("%d different pairs and %d placements, want 100 and 9", len(seen), len(placements))
	}
}

func TestVirtualIPIsOnTheBrokenMember(t *testing.T) {
	for _, name := range []string{"other-data_dir-full", "other-monitor-wrong", "other-to-primary-5432-replies", "client-to-other-all-requests"} {
		for seed := range uint64(10) {
			if found, err := Parse(name, seed); err != nil || found[0].VIP != Other {
				t.Errorf("seed %d: %v, %v", seed, found, err)
			}
		}
	}
}

func TestPrintedNameRepeatsTheCase(t *testing.T) {
	for _, c := range slices.Concat(Singles(3, math.MaxInt), Pairs(3, 10)) {
		if got := one(t, c.String()); !reflect.DeepEqual(got, c) {
			t.Errorf("%s is read as %s", c, got)
		}
	}
}

func TestParse(t *testing.T) {
	for name, want := range map[string]int{
		"primary-pg_wal-full": 3,
		"sync/*-stalled":      9,

		"async/other-pgdata-full+primary-secret-wrong":          1,
		"primary-walreceiver-stopped":                           0,
		"primary-pg_wal-full+primary-pg_wal-stalled":            0,
		"standby-replication-wrong+standby-walreceiver-stopped": 0,
		"primary-dynshmem-deleted+*":                            0,
		"primary-pg_wal-full/vip=client":                        0,
		"*+*+*":                                                 0,
		"sync":                                                  0,
	} {
		if found, err := Parse(name, 1); len(found) != want || (err != nil) != (want == 0) {
			t.Errorf("Parse(%q) returns %d cases and %v, want %d", name, len(found), err, want)
		}
	}
}

func TestEverySingleFaultHasThePlainBound(t *testing.T) {
	for _, c := range Singles(1, math.MaxInt) {
		if d := c.Demand(); d != (Demand{Within: ResumeWithin}) && (!c.BreaksNetwork() || d.Within != BlockedWithin) {
			t.Errorf("%s: %+v", c, d)
		}
	}
}

func TestDemandOfPairs(t *testing.T) {
	const lost = "no untouched majority"
	for _, tt := range []struct {
		name   string
		within time.Duration
		why    string
	}{
		{"sync/standby-secret-wrong+other-data_dir-full", 0, lost},
		{"sync/standby-secret-wrong+primary-to-other-9000-requests", 0, lost},
		{"sync/standby-secret-wrong+primary-to-standby-9000-requests", ResumeWithin, ""},
		{"sync/primary-to-other-9000-replies+primary-to-standby-9000-requests", ResumeWithin, ""},
		{"async/standby-to-primary-5432-requests+other-to-primary-5432-requests", 0, lost},
		{"sync/client-to-primary-all-requests+client-to-other-all-replies", ResumeWithin, ""},
		{"sync/standby-walreceiver-stopped+other-pg_wal-full", ResumeWithin, ""},
		{"sync/primary-bgwriter-stopped+standby-pg_wal-full", ResumeWithin, ""},
		{"sync/primary-pg_wal-full+standby-to-primary-5432-replies", ResumeWithin, ""},
		{"sync/primary-pg_wal-full+standby-postmaster-stopped", 0, "synchronous-copy-lost"},
		{"sync/primary-pg_wal-full+other-postmaster-stopped", 50 * time.Second, "candidate-stuck"},
		{"auto/primary-pg_wal-full+other-postmaster-stopped", 0, "synchronous-copy-lost"},
		{"async/primary-pg_wal-full+standby-postmaster-stopped", 50 * time.Second, "candidate-stuck"},
		{"async/primary-pg_wal-stalled+primary-secret-wrong", 50 * time.Second, "no-agent"},
	} {
		if d := one(t, tt.name).Demand(); d.Within != tt.within || !strings.Contains(d.Why, tt.why) {
			t.Errorf("%s: %+v, want %v and %q", tt.name, d, tt.within, tt.why)
		}
	}
}

func TestManualListsEachException(t *testing.T) {
	manual, err := os.ReadFile("../../../../docs/dev/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range Exceptions {
		bound := "none"
		if e.Extra > 0 {
			bound = strings.TrimSuffix((ResumeWithin+e.Extra).String(), "s") + " s"
		}
		row := "| " + strings.Join([]string{"`" + e.Name + "`", e.When, bound, e.Rule + ": " + e.Reason}, " | ") + " |"
		if !strings.Contains(string(manual), row) {
			t.Errorf("docs/dev/testing.md lacks the row\n%s", row)
		}
	}
}
