package drbd

import (
	"slices"
	"strings"
	"testing"
)

// TestParseStatus parses real output: for DRBD 8.4 from drbd-utils 9.22 with module 8.4.11, and for DRBD 9
// from drbd-utils 9.33.
func TestParseStatus(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want Status
	}{
		"8.4, in sync": {`r0 role:Primary suspended:no
  volume:0 minor:0 disk:UpToDate blocked:no
  peer connection:Connected role:Secondary congested:no
    volume:0 replication:Established peer-disk:UpToDate resync-suspended:no
`, Status{Role: Primary, Disk: UpToDate, Connection: Connected, PeerRole: Secondary, PeerDisk: UpToDate}},
		"8.4, frozen": {`r0 role:Primary suspended:fencing
  volume:0 minor:0 disk:UpToDate blocked:upper
  peer connection:Connecting role:Unknown congested:no
    volume:0 replication:Off peer-disk:DUnknown resync-suspended:no
`, Status{Role: Primary, Disk: UpToDate, Frozen: true, Connection: "Connecting", PeerRole: RoleUnknown, PeerDisk: DiskUnknown}},
		"8.4, suspended by an operator": {
			"r0 role:Primary suspended:user\n  volume:0 minor:0 disk:UpToDate blocked:upper\n",
			Status{Role: Primary, Disk: UpToDate, Suspended: true, Connection: StandAlone, PeerRole: RoleUnknown, PeerDisk: DiskUnknown},
		},
		"8.4, suspended and frozen": {
			"r0 role:Primary suspended:user,fencing\n  volume:0 minor:0 disk:UpToDate blocked:upper\n",
			Status{Role: Primary, Disk: UpToDate, Suspended: true, Frozen: true, Connection: StandAlone, PeerRole: RoleUnknown, PeerDisk: DiskUnknown},
		},
		"8.4, disconnected": {`r0 role:Primary suspended:no
  volume:0 minor:0 disk:Diskless blocked:no

`, Status{Role: Primary, Disk: Diskless, Connection: StandAlone, PeerRole: RoleUnknown, PeerDisk: DiskUnknown}},
		"8.4, synchronizing": {`r0 role:Secondary suspended:no
  volume:0 minor:0 disk:Inconsistent blocked:no
  peer connection:Connected role:Primary congested:no
    volume:0 replication:SyncTarget peer-disk:UpToDate done:42.17 resync-suspended:no
`, Status{Role: Secondary, Disk: Inconsistent, Connection: Connected, PeerRole: Primary, PeerDisk: UpToDate, Synced: 42.17}},
		"8.4, being configured": {"r0 role:Secondary suspended:no\n\n", Status{}},
		"9": {`r0 node-id:0 role:Secondary suspended:no force-io-failures:no
  volume:0 minor:7001 disk:UpToDate backing_dev:/dev/vg/r0 quorum:yes open:no
      blocked:no
  h2 node-id:1 connection:Connecting role:Unknown tls:no
      congested:no ap-in-flight:0 rs-in-flight:0
    volume:0 replication:Off peer-disk:Outdated resync-suspended:no
`, Status{Role: Secondary, Disk: UpToDate, Connection: "Connecting", PeerRole: RoleUnknown, PeerDisk: Outdated, isV9: true}},
	} {
		t.Run(name, func(t *testing.T) {
			c.want.Configured = c.want.Role != ""
			got, err := parseStatus(c.text)
			if c.want.Configured {
				c.want.Resource, c.want.minor = "r0", got.minor
			}
			if err != nil || got != c.want {
				t.Errorf("got %+v, %v\nwant %+v", got, err, c.want)
			}
		})
	}
}

func TestParseStatusRefuses(t *testing.T) {
	for text, want := range map[string]string{
		"":                                      "no role",
		"r0 role:Primary disk:UpToDate done:x%": "is not a number",
		"r0 role:Primary disk:UpToDate\n h2 connection:Connected role:Secondary\n h3 connection:Connected role:Secondary": "1 volumes and 2 other hosts, want one of each",
	} {
		if _, err := parseStatus(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
}

// TestParseWhatIsAhead parses the generations and out-of-sync sizes of a real pair in a split brain.
func TestParseWhatIsAhead(t *testing.T) {
	one, two := parseGenerations("250BD0002D836B05:ED0B111CD0051F11:0000000000000000:0000000000000000:1:1:1:0:0:0:0\n"),
		parseGenerations("4EB35FCC261A9CF8:ED0B111CD0051F10:0000000000000000:0000000000000000:1:1:0:0:0:1:0\n")
	if want := []uint64{0x250BD0002D836B04, 0xED0B111CD0051F10}; !slices.Equal(one, want) || len(two) != 2 || two[1] != one[1] {
		t.Errorf("got %x and %x, want %x and one with the same past", one, two, want)
	}
	if got := parseGenerations("0000000000000004:0000000000000000:0000000000000000:0000000000000000:0:0:0:0:0:0:0\n"); got != nil {
		t.Errorf("a new copy has the generations %x", got)
	}
	const text = `version: 8.4.11 (api:1/proto:86-101)
srcversion: 059B1B470318F053F5077D5
 0: cs:StandAlone ro:Primary/Unknown ds:UpToDate/Outdated   r-----
    ns:0 nr:3411 dw:154018 dr:147 al:12 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:7208
10: cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate C r-----
    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:4
`
	if a, b, none := parseAhead(text, "0"), parseAhead(text, "10"), parseAhead(text, "1"); a != 7208<<10 || b != 4<<10 || none != 0 {
		t.Errorf("got %d, %d and %d bytes", a, b, none)
	}
}
