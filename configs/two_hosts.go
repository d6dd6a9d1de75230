package configs

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/watchdog"
)

// twoHosts checks watchdog.two_hosts and watchdog.fence.
func (v validator) twoHosts() {
	w := v.Watchdog
	oneOf(v, "watchdog.two_hosts", w.TwoHosts, watchdog.TwoHostsWait, watchdog.TwoHostsPrimaryContinues, watchdog.TwoHostsFence)
	switch {
	case w.TwoHosts == watchdog.TwoHostsWait:
		return
	case len(w.Members) > 2 || len(w.Members) < 2 && !v.Partial() || slices.ContainsFunc(w.Members, func(m watchdog.Member) bool { return m.Witness }):
		v.fault("watchdog.two_hosts", "%s needs exactly two members and no witness", w.TwoHosts)
	case v.Failover.Mode != failover.ModeManaged:
		v.fault("watchdog.two_hosts", "%s needs failover.mode: managed", w.TwoHosts)
	case w.TwoHosts == watchdog.TwoHostsFence:
		v.fence()
	}
}

func (v validator) fence() {
	w := v.Watchdog
	v.duration("watchdog.fence.delay", w.Fence.Delay, time.Second, 10*time.Minute)
	v.duration("watchdog.fence.timeout", w.Fence.Timeout, time.Second, 10*time.Minute)
	for _, m := range w.Members {
		if w.Fence.Device(m.Name) == nil {
			v.fault("watchdog.fence.devices", "missing an entry for member %s", m.Name)
		}
	}
	members := make(map[string]string)
	for i, d := range w.Fence.Devices {
		path := fmt.Sprintf("watchdog.fence.devices[%d]", i)
		v.unique(path+".member", d.Member, members)
		if !v.Partial() && !isMember(w.Members, d.Member) {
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
