package plan

import (
	"reflect"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestUpgradeSteps covers what the simulation does not: an inspection that could not read the records, and a
// host without a preparation.
func TestUpgradeSteps(t *testing.T) {
	const id = 5
	converted := cluster.Conversion{SystemID: 8, Timeline: 1}
	for name, c := range map[string]struct {
		files    UpgradeFiles
		givenUp  bool // the leader has promoted the target
		action   Action
		setAside bool
		report   *cluster.Conversion
	}{
		"prepared":            {files: UpgradeFiles{Known: true, Prepared: 18}, action: ActionConvert},
		"not read":            {},
		"not read, given up":  {givenUp: true},
		"not prepared":        {files: UpgradeFiles{Known: true}, report: &cluster.Conversion{Failed: "the host is not prepared for the upgrade"}},
		"interrupted":         {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id}, action: ActionUndoConvert},
		"interrupted, linked": {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id, Linked: true}, action: ActionUndoConvert, setAside: true},
		"converted":           {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id, Linked: true, Result: converted}, report: &converted},
		"never begun":         {files: UpgradeFiles{Known: true, Prepared: 18}, givenUp: true, action: ActionUndoConvert, setAside: true},
	} {
		state := &cluster.State{
			Former: "h1", SystemID: 7, Timeline: 1, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}, Upgrade: &cluster.Upgrade{ID: id, Version: 18},
			Operation: &cluster.Operation{ID: id, Kind: cluster.MajorUpgrade, Phase: cluster.PhaseConvert, Old: "h1", Target: "h2"},
		}
		if c.givenUp {
			state.Primary, state.Former, state.Operation, state.Upgrade.SetAside = "h2", "", nil, "h1"
			state.Backends[0].Rebuild, state.Backends[0].Recovery = true, &cluster.Recovery{ID: 9}
		}
		v := View{Backend: "h1", State: state, Managed: true, Server: Server{State: cluster.ServerHung}, Files: Files{Upgrade: c.files}}
		if s, report := Next(v), Report(v).Conversion; s.Action != c.action || s.SetAside != c.setAside || !reflect.DeepEqual(report, c.report) {
			t.Errorf("%s: got the step %q (set aside: %t) and %+v, want %q (%t) and %+v", name, s, s.SetAside, report, c.action, c.setAside, c.report)
		}
	}
}

// TestStepsAfterDowngrade covers the primary of a version that an operator has given up.
func TestStepsAfterDowngrade(t *testing.T) {
	for name, c := range map[string]struct {
		server   cluster.ServerState
		signal   bool
		recovery *cluster.Recovery
		want     Action
	}{
		"takes writes":  {cluster.ServerPrimary, false, nil, ActionStopHard},
		"was off":       {cluster.ServerStopped, false, nil, ActionStopHard},
		"stopped":       {cluster.ServerStopped, true, nil, ActionNone},
		"being read":    {cluster.ServerStandby, true, nil, ActionNone},
		"to be rebuilt": {cluster.ServerStopped, true, &cluster.Recovery{ID: 9}, ActionSwitchVersion},
	} {
		state := &cluster.State{
			Primary: "h2", SystemID: 7, Replaced: 8, Timeline: 2, Backends: []cluster.Backend{{Name: "h1", Rebuild: true, Recovery: c.recovery}, {Name: "h2"}},
			Upgrade: &cluster.Upgrade{ID: 5, Version: 18, Downgraded: true, SetAside: "h1"},
		}
		v := View{Backend: "h1", State: state, Managed: true, Server: Server{State: c.server, StandbySignal: c.signal, SystemID: 8}, Files: Files{Upgrade: UpgradeFiles{Known: true, Switched: 18}}}
		if s := Next(v); s.Action != c.want || (s.Back && s.SetAside) != (c.want == ActionSwitchVersion) {
			t.Errorf("%s: got %+v, want %s, and only a switch to set the data aside", name, s, c.want)
		}
	}
}
