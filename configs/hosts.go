package configs

import (
	"fmt"

	"github.com/pgproxy/pgproxy/proxy"
)

// origins records where each backend is defined in the file: in an entry of `backends`, or in one of that
// entry's hosts.
type origins []origin

type origin struct{ entry, host string } // key paths; host is empty for an entry without hosts

// path returns the key path at which the file sets key for backend i.
func (o origins) path(i int, key string) string {
	switch {
	case o[i].host == "" || key != "name" && key != "agent" && key != "address" && key != "replication_address":
		return join(o[i].entry, key)
	case key == "name":
		return join(o[i].host, "agent")
	}
	return join(o[i].host, key)
}

// expandHosts replaces each entry that has hosts with one backend per host, named after the host's agent.
// Code that runs later never sees the hosts key.
func (v validator) expandHosts() (from origins) {
	var all []proxy.BackendConfig
	for i, b := range v.Backends {
		entry := fmt.Sprintf("backends[%d]", i)
		if len(b.Hosts) == 0 {
			all, from = append(all, b), append(from, origin{entry: entry})
			continue
		}
		v.uniqueName(entry+".name", b.Name, make(map[string]string))
		if b.Address != "" {
			v.fault(entry+".address", "must be set in each entry of hosts instead")
		}
		if b.ReplicationAddress != "" {
			v.fault(entry+".replication_address", "must be set in each entry of hosts instead")
		}
		if b.Agent != "" {
			v.fault(entry+".agent", "must be set in each entry of hosts instead")
		}
		if b.Storage == "" {
			v.fault(entry+".hosts", "requires storage: drbd; list servers with separate disks as separate backends")
		}
		for j, h := range b.Hosts {
			one := b
			one.Name, one.Agent, one.Address, one.Hosts = h.Agent, h.Agent, h.Address, nil
			one.ReplicationAddress = h.ReplicationAddress
			all, from = append(all, one), append(from, origin{entry, fmt.Sprintf("%s.hosts[%d]", entry, j)})
		}
	}
	v.Backends = all
	return from
}
