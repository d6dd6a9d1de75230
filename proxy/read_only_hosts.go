package proxy

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// A read-only session has one server for all its statements. While a standby's host differs from the primary's, the session
// therefore remembers which time zones and dictionaries it has needed, and avoids the standbys on which those differ.

// hostUse is what a read-only session has needed from the hosts of its servers.
type hostUse struct {
	data lb.HostData
	zone string // the session's TimeZone at its last statement; "" before the first
}

// LeavesServer implements core.Env.
func (e *sessionEnv) LeavesServer(uses lb.HostData, zone string) bool {
	e.hostUse = cmp.Or(e.hostUse, new(hostUse))
	*e.hostUse = hostUse{e.hostUse.data | uses, zone}
	sv := e.session.mu.servers[core.Primary]
	return sv != nil && !sv.toPrimary() && !hasStandby(e.session.readOnlyStandbys(e.cluster.Routing.Load()), sv.serverConn.Backend)
}

// withFittingHosts returns the standbys on which the session gets the primary's results. If there is none and the session
// must not use the primary, it returns those that have the session's own zone. s.mu must be held.
func (s *clientSession) withFittingHosts(standbys []lb.Candidate, hosts lb.HostDifferences) []lb.Candidate {
	use := *cmp.Or(s.env.hostUse, new(hostUse))
	use.zone = cmp.Or(use.zone, s.client.startupZone())
	without := func(affected func(string, lb.HostData, string) bool) []lb.Candidate {
		return slices.DeleteFunc(slices.Clone(standbys), func(c lb.Candidate) bool { return affected(c.Name, use.data|lb.Session|lb.Login, use.zone) })
	}
	if all := without(hosts.Affect); len(all) > 0 || !s.upstream.server.cfg.Load().standbysOnly(s.client) {
		return all
	}
	return without(hosts.AffectOwnZone)
}

var zoneOption = regexp.MustCompile(`(?i)(?:-c\s*|--)timezone=(\S+)`)

// startupZone returns the TimeZone that the client has sent at login, or "".
func (c *client) startupZone() (zone string) {
	for _, p := range c.Params {
		if strings.EqualFold(p.Name, "TimeZone") {
			return p.Value // a startup parameter takes precedence over options
		}
		if p.Name == "options" {
			for _, match := range zoneOption.FindAllStringSubmatch(p.Value, -1) {
				zone = match[1]
			}
		}
	}
	return zone
}
