package configs

import (
	"slices"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
)

// site checks the keys site and failover.synchronous_site.
func (v validator) site() {
	oneOf(v, "failover.synchronous_site", v.Failover.SynchronousSite, failover.SiteAny, failover.SiteOther)
	switch other := v.Failover.SynchronousSite == failover.SiteOther; {
	case other && v.Site == "":
		v.fault("failover.synchronous_site", "other needs the key site in the file of every member")
	case other && v.Failover.Synchronous == failover.SynchronousOff:
		v.warning("failover.synchronous_site", "has no effect while failover.synchronous is off")
	}
	switch {
	case v.Site == "":
	case !nameRule.MatchString(v.Site):
		v.fault("site", "want at most 63 letters, digits, dots, dashes and underscores, got %q", v.Site)
	case v.Site == "none":
		v.fault("site", "none is not a name; omit the key in a cluster without sites")
	case slices.ContainsFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Storage != "" }):
		v.fault("site", "not supported in a cluster with a DRBD disk")
	case v.Watchdog != nil && v.Watchdog.TwoHosts != watchdog.TwoHostsWait:
		v.fault("site", "not supported with watchdog.two_hosts: %s; a cluster with sites needs at least three members", v.Watchdog.TwoHosts)
	}
}
