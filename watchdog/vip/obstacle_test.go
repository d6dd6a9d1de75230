package vip

import (
	"cmp"
	"net/netip"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestFindObstacle sets up a host in various ways. A client in the subnet must get a response wherever no obstacle is
// found, and otherwise after the command that the obstacle names.
func TestFindObstacle(t *testing.T) {
	t.Parallel()
	const (
		alone   = "ip address flush dev eth0 scope global; "
		second  = alone + "ip link add eth1 up type veth peer name far; ip link set far up; ip address add 10.78.0.11/24 dev eth1; "
		detour  = second + "ip route add default via 10.78.0.1; "
		sibling = alone + "ip link add eth1 link eth0 up type macvlan; ip address add 10.77.0.11/24 dev eth1; "
		set     = "sysctl -w net/ipv4/conf/"
		prelude = `sysctl() { echo "${2#*=}" >"/proc/sys/${2%=*}"; }; ` // the tests do not need procps
	)
	for _, tt := range []struct {
		name, script string
		cfg          Config
		want         string
		exempt       bool // pgproxy cannot know where the clients are, or which routes the commands add
	}{
		{name: "usual"},
		{name: "usual IPv6", cfg: eth6},
		{name: "alone", script: alone, want: cluster.AddressUnrouted},
		{name: "alone IPv6", script: alone, cfg: eth6, want: cluster.AddressUnrouted},
		{name: "narrower subnet", script: alone + "ip address add 10.77.0.11/26 dev eth0"},
		{name: "default route", script: alone + "ip route add default via 10.77.0.50 dev eth0 onlink"},
		{name: "source routing", script: detour + "ip route add 10.77.0.0/24 dev eth0 table 7; ip rule add from 10.77.0.100 table 7"},
		{name: "other gateway", script: detour, want: cluster.AddressDetour},
		{name: "other gateway and a strict filter", script: detour + set + "all/rp_filter=1", want: cluster.AddressUnrouted},
		{name: "two interfaces", script: sibling},
		{name: "two interfaces and a strict filter", script: sibling + set + "all/rp_filter=1", want: cluster.AddressUnrouted},
		{name: "arp_ignore 2", script: set + "eth0/arp_ignore=2"},
		{name: "arp_ignore 2 with only a route", script: alone + "ip route add 10.77.0.0/24 dev eth0; " + set + "eth0/arp_ignore=2", want: cluster.AddressUnrouted},
		{name: "arp_ignore 3", script: set + "all/arp_ignore=3", want: cluster.AddressUnrouted},
		{name: "single address", script: alone, cfg: Config{Address: vip4 + "/32"}, exempt: true},
		{name: "layer3", script: alone, cfg: Config{Mode: ModeLayer3}, exempt: true},
		{name: "up command", script: alone, cfg: Config{Up: []string{"true"}}, exempt: true},
		{name: "interface down", script: "ip link set eth0 down", exempt: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := newLAN(t)
			h1, client := l.host("h1", 11), l.host("c", 50)
			tt.cfg.Address, tt.cfg.Interface = cmp.Or(tt.cfg.Address, text4), "eth0"
			after := func(script, want string) (o Obstacle) {
				ip(t, "netns", "exec", h1.ns, "sh", "-ec", prelude+script)
				h1.inside(func() error { o, _ = tt.cfg.FindObstacle(); return nil })
				if o.Kind != want {
					t.Fatalf("after %s: found %+v, want the kind %q", script, o, want)
				}
				return o
			}
			o := after(set+"all/rp_filter=0; "+set+"eth0/rp_filter=0; "+tt.script, tt.want)
			if tt.exempt {
				return
			}
			addr := netip.MustParsePrefix(tt.cfg.Address).Addr()
			held := netlinkAddr(addr, h1.index)
			held.ValidLft = int(patience.Seconds())
			if err := h1.AddrAdd(nil, held); err != nil {
				t.Fatal(err)
			}
			if after("", tt.want); tt.want != "" {
				_, advice, _ := strings.Cut(o.Detail, " run ")
				after(advice, "")
			}
			echo(t, client.dial(addr.String(), h1.listen()), "ping")
		})
	}
}
