package rig

import (
	"fmt"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

const (
	// peerRule admits both pgproxy's user and root, which runs the rig, as the superuser.
	peerRule = "local all postgres peer map=rig\n"
	ownRoles = pgserver.MonitorUser + "," + pgserver.ReplUser
)

// HBAFile returns the path of the server's pg_hba.conf.
func (h *Host) HBAFile() string { return filepath.Join(h.serverConfDir(), "pg_hba.conf") }

// serverRules returns the content of each server's pg_hba.conf.
func (c *Cluster) serverRules() string {
	replication := fmt.Sprintf("host replication,postgres %s %s scram-sha-256\n", pgserver.ReplUser, c.allAddresses())
	if c.o.Networks {
		replication += fmt.Sprintf("host replication,postgres %s %s.0/24 scram-sha-256\n", pgserver.ReplUser, ReplicationSubnet)
	}
	if !c.o.InitRules {
		return peerRule + "host all all " + c.allAddresses() + " scram-sha-256\n" + replication
	}
	return fmt.Sprintf(`# BEGIN pgproxy
%shost all %s %s scram-sha-256
# for each member: host all all ADDRESS scram-sha-256
host all all %s/32 scram-sha-256  # member
host all,replication %[5]s all reject
local all,replication %[5]s reject
# END pgproxy
`, replication, pgserver.MonitorUser, c.allAddresses(), c.Hosts[0].IP, ownRoles) + peerRule + c.clientHostRule()
}

// clientHostRule admits the client host and the first four outsiders, such as a subscriber.
func (c *Cluster) clientHostRule() string {
	return fmt.Sprintf("host all all %s/32 scram-sha-256\nhost all all %s/30 scram-sha-256\n", ip(c.o.Subnet, clientNumber), ip(c.o.Subnet, outsiderNumber))
}

func (c *Cluster) clientRulesFile() string { return filepath.Join(c.o.Dir, "hba.conf") }

// clientRules returns the content of auth.hba_file for Options.InitRules. Unlike the servers' rules, it admits all hosts
// from the start, because each host runs clients of its own pgproxy.
func (c *Cluster) clientRules() string {
	return "host all " + ownRoles + " all reject\nhost replication all all reject\nhost all all " + c.allAddresses() + " scram-sha-256\n"
}
