package configs

import (
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// preference validates failover_priority and synchronous of the backend with index i.
func (v validator) preference(i int) {
	b := &v.Backends[i]
	p, path := b.Preference(), v.origins.path(i, "failover_priority")
	v.between(path, p.Priority(), 0, 1000)
	switch {
	case p.Priority() != cluster.DefaultPriority && b.Storage != "":
		v.fault(path, "not allowed for a server on a DRBD disk, because only its other host can take over")
	case !p.Promotable() && v.Failover.Mode != failover.ModeManaged:
		v.warning(path, "pgproxy promotes no server unless failover.mode is managed, so also exclude this server in the tool that does")
	}
	if p.Async && v.Failover.Synchronous == failover.SynchronousOff {
		v.warning(v.origins.path(i, "synchronous"), "has no effect while failover.synchronous is off")
	}
}
