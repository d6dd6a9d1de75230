package takeover

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestStoppedServers(t *testing.T) {
	type (
		hosts  = map[string]Survivor
		probes = map[string]cluster.Observation
	)
	files := func(timeline uint32, end cluster.LSN) *cluster.WALExtent {
		return &cluster.WALExtent{Timeline: timeline, Low: end - 10, High: end}
	}
	stopped := func(timeline uint32, end cluster.LSN) Survivor {
		return Survivor{Data: Data{Stopped: true, WAL: files(timeline, end)}}
	}
	replaced := Situation{
		Member: "h2", State: &cluster.State{Epoch: 5, Primary: "h1", Timeline: 2}, Local: &cluster.Local{Server: cluster.ServerStopped, WasPrimary: true, Timeline: 1},
	}
	// h1 is the recorded primary, on timeline 2. The member's own server is stopped, and its WAL ends at 300.
	for _, c := range []struct {
		name, member  string
		on            hosts
		seen          probes
		best, refusal string
	}{
		{"all others are off", "h2", nil, nil, "h2", ""},
		{"the primary's port is closed", "h2", nil, probes{"h1": {Refused: true}}, "h1", "h1 was the last primary"},
		{"the primary hangs", "h2", hosts{"h1": {}}, nil, "h1", "start pgproxy on h1"},
		{"the primary's member is unfit", "h2", hosts{"h1": {Data: Data{Unfit: true}}}, nil, "h2", "start that server"},
		{"an unknown standby", "h1", hosts{"h2": {}}, nil, "h1", "pgproxy server start on h2"},
		{"a standby that still ran", "h2", hosts{"h3": {Data: Data{WAL: files(2, 200)}}}, nil, "h2", "cannot be read"},
		{"a standby behind", "h2", hosts{"h3": stopped(2, 200)}, nil, "h2", ""},
		{"a standby ahead", "h2", hosts{"h3": stopped(2, 400)}, nil, "h3", "h3 is stopped, and has more WAL than h2"},
		{"a running standby ahead", "h2", nil, probes{"h3": {Alive: true, Ready: true, Timeline: 2, LSN: 400}}, "h3", ""},
		{"the same last record", "h2", hosts{"h3": stopped(2, 300)}, nil, "h2", "only while both servers run"},
		{"the primary and its standby", "h1", hosts{"h2": stopped(2, 300)}, nil, "h1", ""},
		{"the primary has lost WAL", "h1", hosts{"h2": stopped(2, 400)}, nil, "h1", "has more WAL than h1; start pgproxy on h2 and take over there with --accept-loss --ignore-stopped"},
		{"a later timeline", "h1", hosts{"h2": stopped(3, 200)}, nil, "h2", "timeline 3"},
		{"a missed failover", "h1", hosts{"h2": {Data: Data{Epoch: 9, Primary: "h2", Timeline: 3, Stopped: true}}}, nil, "h2", "h2 was the last primary"},
		{"a replaced primary", "h1", hosts{"h2": {Data: Data{Epoch: 1, Primary: "h2", Timeline: 1, Stopped: true}}}, nil, "h1", ""},
		{"a replaced primary and a standby", "h2", hosts{"h3": {Data: Data{Epoch: 1, Primary: "h3", Timeline: 1, Stopped: true}}}, nil, "h2", ""},
		{"a primary that knows of its replacement", "h1", hosts{"h2": {Data: replaced.Data()}}, nil, "h1", ""},
		{"a witness", "w", hosts{"h2": stopped(2, 200), "h3": stopped(2, 300)}, nil, "h3", ""},
		{"a lone witness", "w", nil, nil, "", ""},
	} {
		s := Situation{Member: c.member, Survivors: c.on, State: &cluster.State{Epoch: 5, Primary: "h1", Timeline: 2}}
		for _, name := range []string{"h1", "h2", "h3"} {
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name})
		}
		s.Local = map[string]*cluster.Local{"h1": {WALLimit: 300}, "h2": {WAL: files(2, 300)}}[c.member]
		if got := s.BestHost(c.seen); got != c.best {
			t.Errorf("%s: BestHost() = %q, want %q", c.name, got, c.best)
		}
		if _, _, got := s.CompareStopped(c.seen); !strings.Contains(got, c.refusal) || c.refusal == "" && got != "" {
			t.Errorf("%s: the refusal is %q, want %q", c.name, got, c.refusal)
		}
	}
}

func TestDataOfUnfitMember(t *testing.T) {
	files := &cluster.WALExtent{SystemID: 7, Timeline: 2, Low: 290, High: 300}
	standby := reporting(cluster.Local{Server: cluster.ServerStandby, WAL: files})
	for name, c := range map[string]struct {
		changes    changes
		unfit, wal bool
	}{
		"a standby":                    {changes{standby}, false, true},
		"its data_dir has failed":      {changes{standby, func(s *Situation) { s.DiskFailed = true }}, true, true},
		"it has no cluster state":      {changes{func(s *Situation) { s.State = &cluster.State{} }}, true, false},
		"an unfinished rewind":         {changes{reporting(cluster.Local{Server: cluster.ServerStopped, WAL: files, Marker: true})}, true, false},
		"no data directory":            {changes{reporting(cluster.Local{Server: cluster.ServerMissing})}, true, false},
		"an unmounted DRBD disk":       {changes{reporting(cluster.Local{Server: cluster.ServerMissing, Disk: &cluster.LocalDisk{State: "UpToDate"}})}, false, false},
		"the files of another cluster": {changes{standby, func(s *Situation) { s.State.SystemID = 8 }}, false, false},
	} {
		if d := c.changes.of(stoppedStandby()).Data(); d.Unfit != c.unfit || (d.WAL != nil) != c.wal {
			t.Errorf("%s: Unfit is %t and WAL is %v, want %t and WAL: %t", name, d.Unfit, d.WAL, c.unfit, c.wal)
		}
	}
}

func TestDataOfReplacedPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Situation)
		want   bool
	}{
		"a stopped primary of an earlier timeline": {asMember("h2"), true},
		"it hangs":                         {func(s *Situation) { s.Local.Server = cluster.ServerHung }, false},
		"it was a standby":                 {func(s *Situation) { s.Local.WasPrimary = false }, false},
		"its timeline is unknown":          {func(s *Situation) { s.Local.Timeline = 0 }, false},
		"it has the cluster's timeline":    {func(s *Situation) { s.Local.Timeline = 2 }, false},
		"it is the recorded primary":       {asMember("h1"), false},
		"a switchover may be promoting it": {switchingOver, false},
	} {
		s := changes{reporting(cluster.Local{Server: cluster.ServerStopped, WasPrimary: true, Timeline: 1}), c.change}.of(stoppedStandby())
		if got := s.Data().Replaced; got != c.want {
			t.Errorf("%s: Replaced = %t, want %t", name, got, c.want)
		}
	}
}

// stoppedStandby returns the situation of h2, whose standby is stopped with WAL up to 300. The primary h1 is on
// timeline 2. The hosts h1 and h3 are off.
func stoppedStandby() Situation {
	s := changes{thirdServer, ownFiles(2, 300)}.of(pairOf("h2", Wait))
	s.State.Epoch, s.State.SystemID, s.State.Timeline, s.Survivors = 5, 7, 2, map[string]Survivor{}
	return s
}

func filesUpTo(timeline uint32, end cluster.LSN) *cluster.WALExtent {
	return &cluster.WALExtent{SystemID: 7, Timeline: timeline, Low: end - 10, High: end}
}

func ownFiles(timeline uint32, end cluster.LSN) func(*Situation) {
	return reporting(cluster.Local{Server: cluster.ServerStopped, Timeline: timeline, WAL: filesUpTo(timeline, end)})
}

// h3Said records that the host h3 is on, and the last response of its pgproxy, which has stopped since.
func h3Said(d Data) func(*Situation) {
	return func(s *Situation) { s.Survivors["h3"] = Survivor{Data: d} }
}

func h3Files(timeline uint32, end cluster.LSN) func(*Situation) {
	return h3Said(Data{Timeline: timeline, Stopped: true, WAL: filesUpTo(timeline, end)})
}

func h3HasNoAgent(s *Situation) { s.State.Backends[2].Agent = "" }

func h3MustBeRebuilt(s *Situation) { s.State.Backends[2].Rebuild = true }

func readyAt(role cluster.Role, timeline uint32, end cluster.LSN) cluster.Observation {
	return cluster.Observation{Alive: true, Ready: true, Role: role, SystemID: 7, Timeline: timeline, LSN: end}
}

func TestBestHost(t *testing.T) {
	type probes = map[string]cluster.Observation
	ahead, foreign, unready := readyAt(cluster.RoleStandby, 2, 400), readyAt(cluster.RoleStandby, 2, 400), readyAt(cluster.RoleStandby, 2, 400)
	foreign.SystemID, unready.Ready = 8, false
	noServer := reporting(cluster.Local{Server: cluster.ServerMissing, Disk: &cluster.LocalDisk{}})
	for name, c := range map[string]struct {
		changes changes
		seen    probes
		want    string
	}{
		"h3 is ahead":                       {nil, probes{"h3": ahead}, "h3"},
		"h3 has no agent":                   {changes{h3HasNoAgent}, probes{"h3": ahead}, "h2"},
		"h3 must be rebuilt":                {changes{h3MustBeRebuilt}, probes{"h3": ahead}, "h2"},
		"h3 is being rebuilt":               {changes{func(s *Situation) { s.State.Backends[2].Status = cluster.StatusRecovering }}, probes{"h3": ahead}, "h2"},
		"h3 belongs to another cluster":     {nil, probes{"h3": foreign}, "h2"},
		"the probe of h3 has failed":        {nil, probes{"h3": unready}, "h2"},
		"h3 is stopped and ahead":           {changes{h3Files(2, 400)}, nil, "h3"},
		"h3 has yet to replay its WAL":      {changes{h3Files(2, 400)}, probes{"h3": readyAt(cluster.RoleStandby, 2, 200)}, "h3"},
		"h3 was promoted, and h2 follows":   {nil, probes{"h2": readyAt(cluster.RoleStandby, 3, 400), "h3": readyAt(cluster.RolePrimary, 3, 400)}, "h3"},
		"h2 has the primary's DRBD disk":    {changes{noServer, onDRBD("h1", "h2")}, probes{"h3": ahead}, "h2"},
		"the DRBD disk of h2 lacks commits": {changes{noServer, onDRBD("h1")}, probes{"h3": ahead}, "h3"},
	} {
		if got := c.changes.of(stoppedStandby()).BestHost(c.seen); got != c.want {
			t.Errorf("%s: BestHost() = %q, want %q", name, got, c.want)
		}
	}
}

// TestCompareStopped checks when the stopped server h3 prevents a takeover, and when its host may stay on (S10).
func TestCompareStopped(t *testing.T) {
	type probes = map[string]cluster.Observation
	var (
		primary = func(s *Situation) {
			s.Member, s.Local = "h1", &cluster.Local{Server: cluster.ServerStopped, WasPrimary: true, Timeline: 2, WALLimit: 300}
		}
		h3Runs     = func(s *Situation) { s.Survivors["h3"] = Survivor{Running: true, Data: s.Survivors["h3"].Data} }
		replaced   = h3Said(Data{Timeline: 2, Stopped: true, Replaced: true})
		oldPrimary = h3Said(Data{Timeline: 1, Stopped: true})
		h1Serves   = probes{"h1": readyAt(cluster.RolePrimary, 2, 300)}
	)
	const (
		unreadable = "start pgproxy there and ask status again"
		takeOver   = "start pgproxy on h3 and take over there"
		startIt    = "start that server and repeat the command"
	)
	for name, c := range map[string]struct {
		changes  changes
		seen     probes
		standbys string
		advice   string // the end of the refusal, or "" if there is none
	}{
		"behind":                                     {changes{h3Files(2, 200)}, nil, "h3", ""},
		"behind, and its pgproxy runs":               {changes{h3Files(2, 200), h3Runs}, nil, "", ""},
		"ahead":                                      {changes{h3Files(2, 400)}, nil, "", takeOver},
		"ahead, but it must be rebuilt":              {changes{h3Files(2, 400), h3MustBeRebuilt}, nil, "", ""},
		"ahead, but the primary stays":               {changes{h3Files(2, 400)}, h1Serves, "", ""},
		"a lower position on a later timeline":       {changes{ownFiles(1, 300), h3Files(2, 200)}, nil, "", takeOver},
		"it has no agent":                            {changes{h3HasNoAgent}, probes{"h3": {Refused: true}}, "", startIt},
		"a replaced primary":                         {changes{replaced}, nil, "", ""},
		"a replaced primary that h2 still follows":   {changes{replaced, ownFiles(1, 300)}, nil, "", unreadable},
		"a primary of an earlier timeline":           {changes{oldPrimary}, nil, "", ""},
		"a primary of the earlier timeline of h2":    {changes{oldPrimary, ownFiles(1, 300)}, nil, "", unreadable},
		"an unfit member may not know its timeline":  {changes{h3Said(Data{Timeline: 1, Stopped: true, Unfit: true})}, nil, "", startIt},
		"unknown WAL on the primary's timeline":      {changes{primary, h3Said(Data{Timeline: 2, Stopped: true})}, nil, "", unreadable},
		"not proven to be ahead of the primary":      {changes{primary, h3Files(2, 305)}, nil, "h3", ""},
		"on a timeline that the primary has left":    {changes{primary, h3Files(1, 400)}, nil, "h3", ""},
		"ahead of the primary":                       {changes{primary, h3Files(2, 400)}, nil, "", "because h1 has lost WAL"},
		"ahead of the primary, and unfit":            {changes{primary, h3Said(Data{Stopped: true, Unfit: true, WAL: filesUpTo(2, 400)})}, nil, "", startIt},
		"on a later timeline than a running primary": {changes{primary, h3Files(3, 200)}, h1Serves, "", takeOver},
	} {
		standbys, ahead, refusal := c.changes.of(stoppedStandby()).CompareStopped(c.seen)
		if got := strings.Join(standbys, " "); got != c.standbys {
			t.Errorf("%s: the standbys are %q, want %q", name, got, c.standbys)
		}
		if !strings.HasSuffix(refusal, c.advice) || (len(ahead) == 0) != (c.advice == "") {
			t.Errorf("%s: %q are ahead with the refusal %q, want the advice %q", name, ahead, refusal, c.advice)
		}
	}
}
