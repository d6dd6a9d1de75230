// Package netlab simulates a network of hosts with network namespaces. Each host has an interface eth0 that
// is connected to a switch, which is a bridge in its own namespace. Programs on the hosts use the real
// kernel's addresses, ARP tables and link states.
//
// Each Lab is a separate Ethernet segment. Several labs can use the same addresses at the same time, and a
// lab is unreachable from outside unless AddRoot connects it. There are four kinds of link failure:
//
//   - Cut: the switch forwards nothing for a host, but the carrier stays up.
//   - Carrier: the host's cable is unplugged.
//   - CutFrom: no traffic passes from one host to another.
//   - Block: one direction of the traffic on one TCP port is dropped.
//
// AddSite adds further segments, between which a router forwards IPv4 packets with a delay. Only the process that
// created the lab can use them.
//
// The namespaces are named pgproxy-PID-NUMBER-HOST, where PID is the creating process, and `ip netns exec`
// works with them. Close removes a lab's namespaces and kills the processes in them. New does the same for
// labs whose process has died.
//
// The package works only on Linux. It needs root (CAP_SYS_ADMIN and CAP_NET_ADMIN), nsenter, and for CutFrom
// and Block also nft. The router of a lab with sites has two goroutines, which Close ends.
//
// See network_namespaces(7), setns(2), veth(4) and bridge(8).
package netlab
