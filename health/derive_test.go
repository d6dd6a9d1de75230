package health

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestTrimHeader(t *testing.T) {
	const segment, block = 16 << 20, 8192
	for _, c := range []struct{ lsn, want cluster.LSN }{
		{0x3000028, 0x3000000},                   // empty segment, measured
		{0x3000018, 0x3000018},                   // inside the long header, which cannot occur
		{0x3002018, 0x3002000},                   // empty page
		{0x3002028, 0x3002028},                   // 16 bytes of a record on a page
		{0x3000029, 0x3000029},                   //
		{0x3000000, 0x3000000},                   //
		{0x5016160, 0x5016160},                   //
		{math.MaxUint64 - 7, math.MaxUint64 - 7}, //
	} {
		if got := trimHeader(c.lsn, segment, block); got != c.want {
			t.Errorf("trimHeader(%s) = %s, want %s", c.lsn, got, c.want)
		}
	}
}

// TestStreamed checks that streamedLSN excludes the primary's last three seconds of WAL, so that a streaming
// standby does not appear far behind after the primary is lost.
func TestStreamed(t *testing.T) {
	var ref primaryReference
	for i, want := range []cluster.LSN{0, 0, 0, 0, 1, 2} {
		s := lastProbe{obs: cluster.Observation{Backend: "p", At: time.Unix(int64(i), 0)}, info: &serverInfo{timeline: 1, insert: cluster.LSN(i)}}
		if ref = ref.observe(s, nil); ref.streamedLSN() != want {
			t.Errorf("after %d s: %s, want %s", i, ref.streamedLSN(), want)
		}
	}
}

func TestTrackIsBounded(t *testing.T) {
	var ref primaryReference
	for i := range 3 * trackLength {
		s := lastProbe{obs: cluster.Observation{Backend: "p", At: time.Unix(int64(i), 0)}, info: &serverInfo{timeline: 1, insert: cluster.LSN(i)}}
		ref = ref.observe(s, nil)
	}
	if n := len(ref.track); n != trackLength || ref.track[n-1].lsn != 3*trackLength-1 {
		t.Errorf("%d positions, the last at %s", n, ref.track[n-1].lsn)
	}
	s := lastProbe{obs: cluster.Observation{Backend: "p"}, info: &serverInfo{timeline: 2}}
	if ref = ref.observe(s, nil); len(ref.track) != 1 {
		t.Errorf("%d positions of two timelines", len(ref.track))
	}
}

func TestIncompatible(t *testing.T) {
	make2 := func(change func(*serverInfo)) *serverInfo {
		f := &serverInfo{timeline: 1, version: 150018, collation: "libc 2.36", settings: map[string]string{"DateStyle": ""}}
		change(f)
		return f
	}
	primary := make2(func(*serverInfo) {})
	for want, f := range map[string]*serverInfo{
		"":                                      make2(func(f *serverInfo) { f.version = 150002 }),
		"timeline is 2, but the primary's is 1": make2(func(f *serverInfo) { f.timeline = 2 }),
		"major version is 16, but the primary's is 15":                          make2(func(f *serverInfo) { f.version, f.timeline = 160000, 2 }),
		`collation versions are "libc 2.31", but the primary's are "libc 2.36"`: make2(func(f *serverInfo) { f.collation = "libc 2.31" }),
		`DateStyle is "German", but the primary's is ""`:                        make2(func(f *serverInfo) { f.settings["DateStyle"] = "German" }),
	} {
		if got := incompatibility(f, primary); got != want {
			t.Errorf("%q, want %q", got, want)
		}
		if got := otherResults(f, primary); got != want && !strings.HasPrefix(want, "timeline") {
			t.Errorf("otherResults = %q, want %q", got, want)
		}
	}
}

func TestReplicaOf(t *testing.T) {
	a, b := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	probes := func(s2, s3 serverInfo) []lastProbe {
		return []lastProbe{
			{obs: cluster.Observation{Backend: "h1"}, info: &serverInfo{remote: netip.MustParseAddr("10.0.0.1")}},
			{obs: cluster.Observation{Backend: "h2"}, info: &s2},
			{obs: cluster.Observation{Backend: "h3"}, info: &s3},
		}
	}
	for _, c := range []struct {
		name   string
		probes []lastProbe
		rows   []replica
		want   string // expected state in the row that is matched to h2
	}{
		{"slot", probes(serverInfo{slot: "s2", appName: "x"}, serverInfo{}), []replica{{appName: "x", state: "1"}, {slot: "s2", state: "2"}}, "2"},
		{"its own application name", probes(serverInfo{appName: "two"}, serverInfo{appName: "three"}), []replica{{appName: "three", state: "3"}, {appName: "two", state: "2"}}, "2"},
		{
			"a shared application name, addresses", probes(serverInfo{appName: "15/main", remote: a}, serverInfo{appName: "15/main", remote: b}),
			[]replica{{appName: "15/main", addr: b, state: "3"}, {appName: "15/main", addr: a, state: "2"}},
			"2",
		},
		{
			"a shared name and address: unknown", probes(serverInfo{appName: "15/main", remote: a}, serverInfo{appName: "15/main", remote: a}),
			[]replica{{appName: "15/main", addr: a, state: "3"}, {appName: "15/main", addr: a, state: "2"}},
			"",
		},
		{"the name in the configuration", probes(serverInfo{}, serverInfo{}), []replica{{appName: "h3", state: "3"}, {appName: "h2", state: "2"}}, "2"},
		{"a base backup under the same name", probes(serverInfo{remote: a}, serverInfo{}), []replica{{appName: "h2", addr: a, state: "backup"}, {appName: "h2", addr: a, state: "streaming"}}, ""},
		{"a copy is made with its slot", probes(serverInfo{slot: "s2", remote: a}, serverInfo{}), []replica{{appName: "h2", slot: "s2", addr: a, state: "copy", receiver: true}}, ""},
		{"nothing fits", probes(serverInfo{remote: a}, serverInfo{}), []replica{{appName: "z", addr: b, state: "3"}}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := ""
			if r := replicaOf(c.probes, 1, c.rows); r != nil {
				got = r.state
			}
			if got != c.want {
				t.Errorf("row %q, want %q", got, c.want)
			}
		})
	}
}

// TestSyncStandbys checks that synchronous standbys outside of the configuration are included, since they can
// acknowledge commits, and that a configured standby is recognized even if it does not respond to probes.
func TestSyncStandbys(t *testing.T) {
	replicas := []replica{
		{appName: "h2", syncState: "quorum", flush: 7},
		{appName: "h3", syncState: "async"},
		{appName: "h4", syncState: "quorum"},
		{appName: "backup", syncState: "quorum"},
		{appName: "h5", syncState: "sync"},
		{appName: "h6", syncState: "potential"},
	}
	var probes []lastProbe
	for _, name := range []string{"h1", "h2", "h3", "h4", "h5", "h6"} {
		probes = append(probes, lastProbe{obs: cluster.Observation{Backend: name}, info: &serverInfo{}})
	}
	probes[4].info = nil // this member has never probed the backend successfully
	want := []cluster.SyncStandby{{Backend: "h2", Flush: 7}, {Backend: "h4"}, {}, {Backend: "h5"}}
	if got := syncStandbys("h1", replicas, probes); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
