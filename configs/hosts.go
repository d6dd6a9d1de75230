package configs

import (
	"fmt"

	"github.com/pgproxy/pgproxy/proxy"
)

// origins says for each backend where the file has it: in an entry of `backends`, or in one of that entry's hosts.
type origins []origin

type origin struct{ entry, host string } // paths; host is "" for an entry without hosts

// path returns where a key of backend i is written.
func (o origins) path(i int, key string) string {
	switch {
	case o[i].host == "" || key != "name" && key != "agent" && key != "address":
		return join(o[i].entry, key)
	case key == "name":
		return join(o[i].host, "agent")
	}
	return join(o[i].host, key)
}

// expandHosts replaces an entry that has hosts by one backend for each host, which is named after its agent. Nothing but this
// function sees the key hosts.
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
			v.fault(entry+".address", "goes into each of the hosts")
		}
		if b.Agent != "" {
			v.fault(entry+".agent", "goes into each of the hosts")
		}
		if b.Storage == "" {
			v.fault(entry+".hosts", "needs storage: drbd; a server with a disk of its own is an entry of its own")
		}
		for j, h := range b.Hosts {
			one := b
			one.Name, one.Agent, one.Address, one.Hosts = h.Agent, h.Agent, h.Address, nil
			all, from = append(all, one), append(from, origin{entry, fmt.Sprintf("%s.hosts[%d]", entry, j)})
		}
	}
	v.Backends = all
	return from
}
