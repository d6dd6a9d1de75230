package importer

import (
	"fmt"
	"net"
	"slices"
	"strings"
)

// pgpoolHeartbeats gives the members the addresses to which pgpool-II sends its heartbeats. They get the
// watchdog's port, because pgproxy has no separate one for heartbeats.
func (t *translation) pgpoolHeartbeats(members []watchdogMember) {
	if !strings.EqualFold(t.get("wd_lifecheck_method").value, "heartbeat") {
		return
	}
	known := func(host string) bool {
		return slices.ContainsFunc(members, func(m watchdogMember) bool {
			return strings.EqualFold(m.host, host) || slices.Contains(m.otherAddresses, net.JoinHostPort(host, m.port))
		})
	}
	add := func(m *watchdogMember, s setting) {
		for host := range strings.SplitSeq(s.value, ";") {
			if host = strings.TrimSpace(host); host != "" && !known(host) {
				m.otherAddresses, m.otherFrom = append(m.otherAddresses, net.JoinHostPort(host, m.port)), s
			}
		}
	}
	// Since pgpool-II 4.2, heartbeat_hostnameN lists the addresses of hostnameN.
	for i := range members {
		if strings.HasPrefix(members[i].from.name, "hostname") {
			add(&members[i], t.get("heartbeat_"+members[i].from.name))
		}
	}
	// In 4.1, a file lists only the other hosts' addresses, and does not say which host has which.
	peer := slices.IndexFunc(members, func(m watchdogMember) bool { return m.from.name != "wd_hostname" })
	for _, i := range t.indexes("heartbeat_destination") {
		switch s := t.get(fmt.Sprintf("heartbeat_destination%d", i)); {
		case known(s.value):
		case len(members) == 2 && !strings.HasPrefix(members[peer].from.name, "hostname"):
			add(&members[peer], s)
			t.addNote(Unsupported, s, "this file does not have this host's own address on that network; add it to other_addresses of this host in watchdog.members")
		default:
			t.addNote(Unsupported, s, "cannot tell which member has this address; add it to that member's other_addresses in watchdog.members")
		}
	}
}
