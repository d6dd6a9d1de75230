// Package vip configures virtual IPs on this host (rule S8 in docs/dev/safety.md).
//
// The cluster decides which member holds a virtual IP, and Deps.Wanted reports that decision. While an
// address is wanted, this package keeps it on the interface with a lifetime of two seconds and renews it
// every 400 ms. If pgproxy is killed or frozen, the kernel therefore removes the address 2.0 to 2.5 s after
// the last renewal. The package closes no connections, and knows other members only by their MAC addresses. A
// "foreign host" is a host that is not a member. A host "claims" an address by sending an ARP packet or
// neighbor advertisement that names it as the owner.
//
// The address is added as a deprecated /32 or /128 without a prefix route. An IPv4 address also has host
// scope: Linux ignores the deprecated flag when it selects an IPv4 source address, but never selects a
// host-scoped address for a connection to another host. A route for the wider prefix would use the virtual IP
// as its source and would expire with it, even if the host's own address had created the route. The host
// therefore needs its own address in the clients' subnet, or a route to that subnet. Config.FindObstacle checks
// that, and the sysctl arp_ignore.
//
// Modes:
//
//	layer2  pgproxy probes for the address, adds it and announces it (the default).
//	layer3  pgproxy adds the address, but does not probe or announce. The up command
//	        informs the network, for example through BGP or a cloud route.
//	hooks   pgproxy does not touch the interface. The up and down commands do all the work.
//	        A killed or frozen pgproxy keeps the address until the down command runs again.
//
// In every mode, the up command runs after the address is acquired. The down command runs after the address
// is released or lost, and once at startup, because the previous process may not have cleaned up. Both
// receive PGPROXY_VIP_EVENT (up or down), PGPROXY_VIP_ADDRESS (without the prefix length), PGPROXY_VIP_PREFIX
// (the prefix length) and PGPROXY_VIP_INTERFACE. A command that fails or takes longer than 10 s is retried
// every 5 s until the wanted state changes. A running command is killed if the wanted state changes.
//
// Guarantees:
//   - An address is added or renewed only while Wanted returns a future time. Wanted is checked before and
//     after each netlink call, and the address is removed if the lease expired during the call.
//   - At startup and at shutdown, every configured address with a limited lifetime is removed. If one of the
//     addresses is configured permanently on the host, Run refuses to start.
//   - An address that a foreign host claims is not acquired, unless a member is known to have held it before.
//     An address that this member holds is defended against claims by foreign hosts.
//
// Two hosts may briefly have the same address. The old holder's kernel answers for the address for up to 2.5
// s after its pgproxy was killed or frozen. The new holder repeats its announcements throughout that time.
//
// The process needs CAP_NET_ADMIN to change addresses and CAP_NET_RAW for packet sockets.
//
// Goroutines:
//
//	name             responsible for            driven by                    ends when
//	Group.Run        one Holder per address     reloads                      its ctx ends
//	watchInterfaces  the interfaces' state      netlink, or each minute      Run's ctx ends
//	keeper.run       holding one address        Changed, interfaces, timers  Run's ctx ends
//	guard.run        claims to one address      the network                  Run's ctx ends
//	probeGateway     one gateway's state        a ticker                     Run's ctx ends
//	hooks.run        one address's commands     its keeper                   its keeper has ended
//	                                                                         and down has run
//
// Specifications: RFC 826 (ARP), RFC 5227 (ARP probes and announcements), RFC 4861 (neighbor discovery), RFC
// 4862 section 5.4 (duplicate address detection), rtnetlink(7), packet(7).
package vip
