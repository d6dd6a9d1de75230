package cluster

import (
	"testing"
	"time"
)

// TestBlockageMemory interrupts a long blockage with lost probes, each of which ends the evidence.
func TestBlockageMemory(t *testing.T) {
	at := func(second time.Duration) time.Time { return time.Unix(0, 0).Add(second * time.Second) }
	var w BlockageWatch
	for _, c := range []struct{ began, ended, want time.Duration }{
		{began: 0, ended: 10, want: 10},
		{began: 11, ended: 13, want: 10},
		{began: 40, ended: 41, want: 1},
	} {
		w.Failed(RejectedConnection, at(c.began))
		if got, want := w.Report(at(c.ended)).For, (c.ended-c.began)*time.Second; got != want {
			t.Errorf("the blockage from second %d has lasted for %v, want %v", c.began, got, want)
		}
		w.End(at(c.ended))
		if got, want := w.Report(at(c.ended)).For, c.want*time.Second; got != want {
			t.Errorf("after second %d, the member remembers a blockage of %v, want %v", c.ended, got, want)
		}
	}
}

func TestBlockageLasted(t *testing.T) {
	for situation, tt := range map[string]struct {
		b       Blockage
		atLeast time.Duration
		want    bool
	}{
		"it continues":  {Blockage{Of: LargePackets, For: time.Minute}, time.Minute, true},
		"it is younger": {Blockage{Of: LargePackets, For: time.Second}, time.Minute, false},
		"it has ended":  {Blockage{Of: LargePackets, For: time.Minute, Ago: time.Second}, time.Minute, false},
		"there is none": {Blockage{}, 0, false},
	} {
		if got := tt.b.Lasted(tt.atLeast); got != tt.want {
			t.Errorf("%s: Lasted = %t, want %t", situation, got, tt.want)
		}
	}
}

// TestBlockageChangesItsKind checks that only the failures of new connections add up to one blockage.
func TestBlockageChangesItsKind(t *testing.T) {
	for next, want := range map[Traffic]time.Duration{SilentConnection: 5 * time.Second, LargePackets: time.Second} {
		var w BlockageWatch
		w.Failed(RejectedConnection, testStart)
		w.Failed(next, testStart.Add(4*time.Second))
		if got := w.Report(testStart.Add(5 * time.Second)); got != (Blockage{Of: next, For: want}) {
			t.Errorf("Report = %+v, want %s for %v", got, next, want)
		}
	}
}

func TestBlockageToMember(t *testing.T) {
	long, short := Blockage{Of: LargePackets, For: time.Minute}, Blockage{Of: LargePackets, For: time.Second}
	blocked := MemberLink{To: "h2", State: LinkUp, Blockage: long}
	for situation, tt := range map[string]struct {
		second MemberLink
		want   Blockage
	}{
		"the second link works":      {MemberLink{To: "h2", State: LinkUp}, Blockage{}},
		"it was blocked later":       {MemberLink{To: "h2", State: LinkUp, Blockage: short}, short},
		"it is down":                 {MemberLink{To: "h2", State: LinkDown}, long},
		"it leads to another member": {MemberLink{To: "h3", State: LinkUp}, long},
	} {
		if got := (Report{MemberLinks: []MemberLink{blocked, tt.second}}).BlockageToMember("h2"); got != tt.want {
			t.Errorf("%s: BlockageToMember = %+v, want %+v", situation, got, tt.want)
		}
	}
}

func TestBlockageToServer(t *testing.T) {
	server := &Backend{Name: "h2", Agent: "m2", Address: "10.0.0.2:5432"}
	packets, rejected := Blockage{Of: LargePackets, For: time.Minute}, Blockage{Of: RejectedConnection, For: time.Second}
	ended := Blockage{Of: LargePackets, For: time.Minute, Ago: time.Second}
	link := func(to, host string, b Blockage) MemberLink {
		return MemberLink{To: to, Address: host + ":9000", State: LinkUp, Blockage: b}
	}
	own := func(b Blockage) []MemberLink { return []MemberLink{link("m2", "10.0.0.2", b)} }
	failed := func(backend, address string) []ProbeResult {
		return []ProbeResult{{Backend: backend, Address: address, Evidence: Evidence{Blockage: rejected}}}
	}
	exchanged := func(ago time.Duration) []ProbeResult {
		return []ProbeResult{{Backend: "h2", Address: server.Address, Evidence: Evidence{ExchangedLarge: ago}}}
	}
	for situation, tt := range map[string]struct {
		links  []MemberLink
		probes []ProbeResult
		want   Blockage
	}{
		"large packets and connections fail":  {own(packets), failed("h2", server.Address), packets},
		"they reach the server":               {own(packets), exchanged(4 * time.Second), Blockage{}},
		"they have until recently":            {own(packets), exchanged(6 * time.Second), Blockage{Of: LargePackets, For: 6 * time.Second}},
		"large packets pass again":            {own(ended), failed("h2", server.Address), rejected},
		"everything works again":              {own(ended), nil, ended},
		"only the member rejects connections": {own(rejected), nil, Blockage{}},
		"only another network works":          {append([]MemberLink{link("m2", "10.1.0.2", Blockage{})}, own(packets)...), nil, packets},
		"another member is on the same host":  {[]MemberLink{link("m3", "10.0.0.2", packets)}, nil, Blockage{}},
		"the probe went to an old address":    {nil, failed("h2", "10.0.0.9:5432"), Blockage{}},
		"it was that of another backend":      {nil, failed("h3", server.Address), Blockage{}},
	} {
		if got := (Report{MemberLinks: tt.links, Probes: tt.probes}).BlockageToServer(server); got != tt.want {
			t.Errorf("%s: BlockageToServer = %+v, want %+v", situation, got, tt.want)
		}
	}
}

func TestBlockageWithin(t *testing.T) {
	for b, want := range map[Blockage]bool{
		{Of: LargePackets, For: time.Second}: true, {Of: LargePackets, For: time.Minute}: false, {Of: LargePackets, For: time.Second, Ago: 1}: false,
	} {
		if got := b.Within(time.Minute); got != want {
			t.Errorf("%+v: Within(1m) = %t, want %t", b, got, want)
		}
	}
}

func TestCanUse(t *testing.T) {
	server := &Backend{Name: "h2", Address: "10.0.0.2:5432"}
	blockage := func(lasted, ago time.Duration) func(*Report) {
		return func(r *Report) {
			r.Probes[0].Evidence.Blockage = Blockage{Of: RejectedConnection, For: lasted, Ago: ago}
		}
	}
	for situation, tt := range map[string]struct {
		change func(*Report)
		want   bool
	}{
		"the server responds":         {func(*Report) {}, true},
		"it does not":                 {func(r *Report) { r.Probes[0].Alive = false }, false},
		"only another server does":    {func(r *Report) { r.Probes[0].Backend = "h3" }, false},
		"the member has just started": {func(r *Report) { r.Up = 4 * time.Second }, false},
		"only the server's own test passes": {func(r *Report) {
			r.Probes[0].Evidence.ExchangedLarge = time.Second
			r.MemberLinks = []MemberLink{{State: LinkUp, Blockage: Blockage{Of: LargePackets, For: time.Minute, Ago: time.Second}}}
		}, false},
		"a blockage has just begun":      {blockage(time.Second, 0), false},
		"a long blockage has just ended": {blockage(9*time.Second, time.Second), false},
		"a short one has just ended":     {blockage(time.Second, time.Second), true},
	} {
		r := Report{Up: time.Hour, Probes: []ProbeResult{{Backend: "h2", Address: server.Address, Alive: true}}}
		if tt.change(&r); r.CanUse(server) != tt.want {
			t.Errorf("%s: CanUse = %t, want %t", situation, !tt.want, tt.want)
		}
	}
}

func TestFollowedAt(t *testing.T) {
	state := &State{Primary: "h1", SystemID: 7, Timeline: 2, Backends: []Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}, {Name: "h4"}}}
	for situation, tt := range map[string]struct {
		change func(links []MemberLink, h3 *Observation)
		want   time.Time
	}{
		"all standbys stream":          {func([]MemberLink, *Observation) {}, testStart},
		"one is detached or promoted":  {func(_ []MemberLink, h3 *Observation) { h3.Streaming = false }, time.Time{}},
		"one follows another primary":  {func(_ []MemberLink, h3 *Observation) { h3.Timeline++ }, time.Time{}},
		"one member is silent instead": {func(links []MemberLink, _ *Observation) { links[0].State = LinkDown }, time.Time{}},
		"both links lead to a partner": {func(links []MemberLink, _ *Observation) { links[0].To = "m3" }, time.Time{}},
	} {
		links := []MemberLink{{To: "m2", State: LinkUp, Blockage: Blockage{Of: LargePackets}}, {To: "m3", State: LinkUp, Blockage: Blockage{Of: LargePackets}}}
		h3 := Observation{At: testStart, Streaming: true, SystemID: 7, Timeline: 2}
		others := h3
		others.At = testStart.Add(time.Second)
		tt.change(links, &h3)
		if got := (Report{MemberLinks: links}).FollowedAt(state, map[string]Observation{"h2": others, "h3": h3, "h4": others}); !got.Equal(tt.want) {
			t.Errorf("%s: FollowedAt = %v, want %v", situation, got, tt.want)
		}
	}
}
