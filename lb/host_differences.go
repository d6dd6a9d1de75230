package lb

import (
	"bytes"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// HostDifferences holds the standbys whose hosts differ from the primary's, by name. It is immutable, and nil if all hosts
// agree.
type HostDifferences map[string]*cluster.HostDifference

// DifferingHosts returns the differences in the observations.
func DifferingHosts(observations map[string]cluster.Observation) (all HostDifferences) {
	for name, o := range observations {
		if o.Host == nil {
			continue
		}
		if all == nil {
			all = make(HostDifferences)
		}
		all[name] = o.Host
	}
	return all
}

// Affect reports whether statements that use the given data could have another result on the standby than on the primary.
// zone is the session's TimeZone. For a standby of "", it reports whether that is so on any standby.
func (all HostDifferences) Affect(standby string, uses HostData, zone string) bool {
	if uses == 0 {
		return false
	}
	for name, d := range all {
		own, differs := differingZone(d, zone)
		switch {
		case standby != "" && name != standby:
		case differs && own.StandbyLacks,
			uses&SessionZone != 0 && differs,
			uses&(SessionZone|Login) != 0 && d.ZoneLost,
			uses&AnyZone != 0 && len(d.Zones) > 0,
			uses&Dictionaries != 0 && len(d.Dictionaries) > 0:
			return true
		}
	}
	return false
}

// AffectOwnZone is Affect for a session that cannot use the primary. It considers only the session's zone, and ignores that
// the primary lacks it. A zone of "" stands for any zone that a login may get.
func (all HostDifferences) AffectOwnZone(standby string, uses HostData, zone string) bool {
	d := all[standby]
	if d == nil {
		return false
	}
	if zone == "" {
		for _, item := range d.Zones {
			if item.InUse && item.StandbyLacks {
				return true
			}
		}
	}
	own, differs := differingZone(d, zone)
	return differs && (own.StandbyLacks || uses&SessionZone != 0 && !own.PrimaryLacks)
}

// differingZone returns the difference in the zone that a value of TimeZone names.
func differingZone(d *cluster.HostDifference, zone string) (item cluster.HostItem, differs bool) {
	zone = strings.ToLower(zone)
	if item, differs = d.Zones[zone]; !differs {
		item, differs = d.Zones[strings.TrimPrefix(zone, "posix/")]
	}
	return item, differs && item.Kind == cluster.ItemZone
}

// maxZoneName exceeds the length of every zone's name.
const maxZoneName = 40

// Named reports whether a query string or a list of parameters may name a zone or an abbreviation that differs on a standby.
func (all HostDifferences) Named(text []byte) bool {
	if bytes.Contains(text, []byte(`\x`)) || bytes.Contains(text, []byte(`\u`)) || bytes.Contains(text, []byte(`\1`)) || bytes.Contains(text, []byte(`\0`)) {
		return true // an escape may spell a letter
	}
	letter := func(i int) bool { return i >= 0 && i < len(text) && (text[i]|0x20)-'a' < 26 }
	var buffer [maxZoneName]byte
	for start := range text {
		if !letter(start) || letter(start-1) {
			continue
		}
		name := buffer[:0]
		for i := start; i < len(text) && len(name) < maxZoneName; i++ {
			c := text[i]
			if letter(i) {
				c |= 0x20
			} else if strings.IndexByte("/_+-0123456789", c) < 0 {
				break
			}
			if name = append(name, c); !letter(i+1) && all.hasZone(name) {
				return true
			}
		}
	}
	return false
}

func (all HostDifferences) hasZone(name []byte) bool {
	for _, d := range all {
		if _, ok := d.Zones[string(name)]; ok {
			return true
		}
	}
	return false
}
