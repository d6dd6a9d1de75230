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
		"undone":              {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id, Undone: true}, report: &cluster.Conversion{Failed: "the conversion was interrupted"}},
		"converted earlier":   {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id - 1, Result: converted}, action: ActionConvert},
		"undone earlier":      {files: UpgradeFiles{Known: true, Prepared: 18, Operation: id - 1, Undone: true}, action: ActionConvert},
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

// TestStagesOfUpgrade checks what each stage of the upgrade 5 to version 18 demands of h1, which is the old primary unless a
// stage says otherwise (S14).
func TestStagesOfUpgrade(t *testing.T) {
	const id, unaffected = 5, "unaffected"
	type stage = func(*cluster.State)
	var (
		none       = func(s *cluster.State) { s.Upgrade = nil }
		rolledBack = func(s *cluster.State) { s.Upgrade.Failed = "pg_upgrade failed" }
		converting = func(s *cluster.State) {
			s.Operation = &cluster.Operation{ID: id, Phase: cluster.PhaseConvert, Old: "h1"}
		}
		givenUp    = func(s *cluster.State) { s.Upgrade.SetAside = "h1" }
		committed  = func(s *cluster.State) { s.Upgrade.Committed, s.SystemID = true, 8 }
		downgraded = func(s *cluster.State) { s.Upgrade.Downgraded = true }
		failover   = func(s *cluster.State) { s.Operation = &cluster.Operation{ID: 6, Phase: cluster.PhaseDetach, Old: "h2"} }
		standby    = func(s *cluster.State) { s.Primary = "h2" }
		marked     = func(s *cluster.State) { s.Primary, s.Backends[0].Rebuild = "h2", true }
	)
	prepared, switched := UpgradeFiles{Known: true, Prepared: 18}, UpgradeFiles{Known: true, Switched: 18}
	record := func(operation uint64, result cluster.Conversion, undone bool) UpgradeFiles {
		return UpgradeFiles{Known: true, Prepared: 18, Operation: operation, Result: result, Undone: undone}
	}
	data, aside := cluster.Conversion{SystemID: 8}, cluster.Conversion{SetAside: true}
	for name, c := range map[string]struct {
		stages []stage
		files  UpgradeFiles
		server cluster.ServerState
		want   string
	}{
		"prepared, before any upgrade": {stages: []stage{none}, files: prepared, want: unaffected},
		"another host converts":        {stages: []stage{standby, converting, func(s *cluster.State) { s.Operation.Old = "h2" }}, files: prepared, want: unaffected},
		"the conversion is undone":     {stages: []stage{converting}, files: record(id, cluster.Conversion{}, true), want: "wait"},

		"not read, converting":              {stages: []stage{converting}, want: "wait"},
		"not read, committed, marked":       {stages: []stage{committed, marked}, want: "wait"},
		"not read, committed, rebuilt":      {stages: []stage{committed, standby}, want: unaffected},
		"not read, rolled back, marked":     {stages: []stage{rolledBack, marked}, want: unaffected},
		"not read, failover of a downgrade": {stages: []stage{downgraded, standby, failover}, want: "wait"},
		"not read, after a downgrade":       {stages: []stage{downgraded, standby}, want: unaffected},
		"not read, an ordinary failover":    {stages: []stage{committed, standby, failover}, want: unaffected},

		"committed, converted":          {stages: []stage{committed}, files: record(id, data, false), want: "switch version"},
		"committed, a standby":          {stages: []stage{committed, marked}, files: prepared, want: "switch version"},
		"committed, no record":          {stages: []stage{committed}, files: prepared, want: "refuse"},
		"committed, other data":         {stages: []stage{committed}, files: record(id, cluster.Conversion{SystemID: 9}, false), want: "refuse"},
		"committed, but undone":         {stages: []stage{committed}, files: record(id, data, true), want: "refuse"},
		"committed and switched":        {stages: []stage{committed}, files: switched, want: unaffected},
		"prepared for the next version": {stages: []stage{committed}, files: UpgradeFiles{Known: true, Prepared: 19}, want: unaffected},

		"rolled back, converted":                {stages: []stage{rolledBack}, files: record(id, data, false), want: "undo conversion"},
		"rolled back, undone":                   {stages: []stage{rolledBack}, files: record(id, cluster.Conversion{}, true), want: unaffected},
		"given up, set aside":                   {stages: []stage{givenUp, marked}, files: record(id, aside, true), want: unaffected},
		"given up, being set aside":             {stages: []stage{givenUp, marked}, files: record(id, aside, false), want: "undo conversion, set aside"},
		"given up, undone in place":             {stages: []stage{givenUp, marked}, files: record(id, cluster.Conversion{}, true), want: "undo conversion, set aside"},
		"given up, set aside in an earlier one": {stages: []stage{givenUp, marked}, files: record(id-1, aside, true), want: "undo conversion, set aside"},
		"given up, and no longer marked":        {stages: []stage{givenUp, standby}, files: prepared, want: unaffected},
		"another host is given up":              {stages: []stage{marked, func(s *cluster.State) { s.Upgrade.SetAside = "h3" }}, files: prepared, want: unaffected},

		"downgraded, a stopped standby":       {stages: []stage{downgraded, standby}, files: switched, server: cluster.ServerStopped, want: "switch version back"},
		"downgraded, a standby has returned":  {stages: []stage{downgraded, standby}, files: prepared, want: unaffected},
		"downgraded, the primary has no data": {stages: []stage{downgraded, givenUp, marked}, files: switched, server: cluster.ServerMissing, want: "refuse"},
	} {
		state := &cluster.State{Primary: "h1", SystemID: 7, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}, Upgrade: &cluster.Upgrade{ID: id, Version: 18}}
		for _, stage := range c.stages {
			stage(state)
		}
		v := View{Backend: "h1", State: state, Server: Server{State: c.server}, Files: Files{Upgrade: c.files}}
		if got := showUpgradeStep(nextInUpgrade(v, state.Backend("h1"))); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func showUpgradeStep(s Step, applies bool) string {
	switch {
	case !applies:
		return "unaffected"
	case s.Trouble != "":
		return "refuse"
	case s.Action == ActionNone:
		return "wait"
	}
	text := s.Action.String()
	if s.Back {
		text += " back"
	}
	if s.SetAside {
		text += ", set aside"
	}
	return text
}
