package configs

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/watchdog"
)

// twoHosts checks watchdog.two_hosts and watchdog.fence.
func (v validator) twoHosts() {
	w := v.Watchdog
	oneOf(v, "watchdog.two_hosts", w.TwoHosts, watchdog.TwoHostsWait, watchdog.TwoHostsPrimaryContinues, watchdog.TwoHostsFence)
	if w.TwoHosts == watchdog.TwoHostsFence {
		v.fence()
	}
}

// ListsTwoHosts reports whether the file alone shows that watchdog.two_hosts applies. That key is ignored unless
// there are exactly two members, neither is a witness, and pgproxy manages the servers.
func (c *Config) ListsTwoHosts() bool {
	w := c.Watchdog
	return w != nil && c.Failover.Mode == failover.ModeManaged && len(w.Members) == 2 && !w.Members[0].Witness && !w.Members[1].Witness
}

func (v validator) fence() {
	w := v.Watchdog
	v.duration("watchdog.fence.delay", w.Fence.Delay, time.Second, 10*time.Minute)
	v.duration("watchdog.fence.timeout", w.Fence.Timeout, time.Second, 10*time.Minute)
	for _, m := range w.Members {
		if w.Fence.Device(m.Name) == nil && v.ListsTwoHosts() {
			v.fault("watchdog.fence.devices", "missing an entry for member %s", m.Name)
		}
	}
	members := make(map[string]string)
	for i, d := range w.Fence.Devices {
		path := fmt.Sprintf("watchdog.fence.devices[%d]", i)
		v.unique(path+".member", d.Member, members)
		if !v.Partial() && v.ListsTwoHosts() && !isMember(w.Members, d.Member) {
			v.fault(path+".member", "%q is not in watchdog.members", d.Member)
		}
		if !filepath.IsAbs(d.Agent) {
			v.fault(path+".agent", "want an absolute path, such as /usr/sbin/fence_ipmilan")
		}
		for _, option := range d.Options {
			switch name, _, ok := strings.Cut(option, "="); {
			case !ok || strings.ContainsAny(option, "\r\n"):
				v.fault(path+".options", "want name=value in each entry")
			case name == "action" || name == "option":
				v.fault(path+".options", "pgproxy sets the action itself")
			case name == "password" || name == "passwd":
				v.fault(path+".options", "a password does not belong in this file; use the agent's option password_script")
			}
		}
	}
}
