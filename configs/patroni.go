package configs

import (
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/proxy"
)

// patroniHoldTimeout is the default of hold.timeout with failover.mode: patroni. Patroni needs up to ttl +
// loop_wait to replace a lost leader, so this covers a ttl of one minute.
const patroniHoldTimeout = 90 * time.Second

// FollowsPatroni reports whether failover.mode is patroni.
func (c *Config) FollowsPatroni() bool { return c.Failover.Mode == failover.ModePatroni }

// setPatroniDefaults changes the defaults that depend on failover.mode: patroni, unless the file sets the keys.
func (f *File) setPatroniDefaults() {
	positions := f.positions
	if f.whole != nil {
		positions = f.whole.positions
	}
	_, inherited := positions["hold.timeout"]
	_, own := positions[f.entry+".hold.timeout"]
	if f.Config.FollowsPatroni() && !inherited && !own {
		f.Config.Hold.Timeout = patroniHoldTimeout
	}
}

// backendsAfterReload returns the backends that are in effect after a reload. If the file replaces its backends
// by failover.mode: patroni, the old ones stay until the restart that the new mode needs.
func backendsAfterReload(next, old []proxy.BackendConfig, nextFailover, oldFailover failover.Config) []proxy.BackendConfig {
	if len(next) == 0 && nextFailover.Mode == failover.ModePatroni && oldFailover.Mode != failover.ModePatroni {
		return old
	}
	return next
}

func (v validator) patroni() {
	p := v.Failover.Patroni
	switch {
	case p == nil && v.FollowsPatroni():
		v.fault("failover.mode", "patroni needs failover.patroni.urls")
	case p == nil:
	case !v.FollowsPatroni():
		v.warning("failover.patroni", "is ignored, because failover.mode is not patroni")
	default:
		p.Validate(func(key, format string, args ...any) { v.fault("failover.patroni."+key, format, args...) })
		v.keyPair("failover.patroni", p.CertFile, p.KeyFile)
		for _, name := range slices.Sorted(maps.Keys(p.BackendURLs)) {
			if len(v.Backends) > 0 && !v.isBackend(name) {
				v.fault("failover.patroni.backend_urls."+name, "there is no such backend")
			}
		}
		if p.User != "" && !p.RequiresTLS() {
			v.warning("failover.patroni.password_file", "the password is sent without encryption; use https:// in urls")
		}
	}
}
