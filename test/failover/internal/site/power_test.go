package site

import "testing"

func TestParsePowerCut(t *testing.T) {
	for name, want := range map[string]PowerCut{
		"together/all-return":                {Together, AllReturn, ""},
		"standby-first/primary-late+promote": {StandbyFirst, PrimaryLate, "promote"},
		"together":                           {},
		"all-return/together":                {},
		"together/all-return+":               {},
		"together/all-return+reload":         {},
	} {
		if got, err := ParsePowerCut(name); got != want || (err != nil) != (want == PowerCut{}) {
			t.Errorf("ParsePowerCut(%q) = %v, %v, want %v", name, got, err, want)
		}
	}
}

func TestDrawPowerCutsHasEveryPair(t *testing.T) {
	pairs, kinds := map[pair]bool{}, map[string]bool{}
	for _, p := range DrawPowerCuts(1, 4, PowerRounds) {
		if p.Site.HasSites() {
			kinds["sites"] = true
		} else {
			kinds[p.Site[Hosts]] = true
		}
		for _, name := range p.Faults {
			cut, err := ParsePowerCut(name)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			pairs[pair{cut.Cut, cut.Return}] = true
		}
	}
	if want := len(cuts) * len(returns); len(pairs) != want {
		t.Errorf("got %d pairs, want %d: %v", len(pairs), want, pairs)
	}
	if len(kinds) != 4 {
		t.Errorf("the installations are %v, want three, witness, fence and sites", kinds)
	}
}
