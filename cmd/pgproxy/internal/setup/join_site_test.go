package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

func TestCheckSite(t *testing.T) {
	labeled := &invite.Preview{Sites: map[string]string{"h1": "east", "h2": "east", "h3": "west"}}
	setuptest.WantError(t, "no sites", checkSite(&invite.Preview{}, ""), "")
	setuptest.WantError(t, "a new site", checkSite(labeled, "north"), "")
	setuptest.WantError(t, "only the cluster", checkSite(labeled, ""), "(east, west); name this host's with --site")
	setuptest.WantError(t, "another spelling", checkSite(labeled, "East"), "only in case")
	setuptest.WantError(t, "only the host", checkSite(&invite.Preview{}, "east"), "a site on every member")
	setuptest.WantError(t, "DRBD", checkSite(&invite.Preview{Backends: []invite.Backend{{Storage: "drbd"}}}, "east"), "DRBD")
	setuptest.WantError(t, "invalid name", Role{Name: "h2", Site: "a b"}.Validate(), "site")
}

// TestJoinAtSite checks the site and the virtual IPs of a host that joins through h1 at east.
func TestJoinAtSite(t *testing.T) {
	const east, west = "10.77.0.100/24", "10.78.0.100/24"
	text := []byte("site: east\n" + memberFile)
	for _, tc := range []struct {
		site, address, option, atWest string
		want                          string // the virtual IPs in the file, or part of the error
	}{
		{"east", "10.77.0.12", "", west, "[" + east + "]"},
		{"east", "10.77.0.12", east, west, "[" + east + "]"},
		{"east", "10.77.0.12", "10.77.0.101", "", "east has the virtual IP " + east},
		{"west", "10.78.0.11", "10.78.0.100", "", "[" + west + "]"},
		{"west", "10.78.0.11", "", "", "[]"},
		{"west", "10.78.0.12", west, west, "[" + west + "]"},
		{"west", "10.78.0.12", "", west, "west has the virtual IP " + west},
		{"west", "10.78.0.12", "10.78.0.101/24", west, "west has the virtual IP " + west},
		{"west", "10.78.0.12", west, west + " 10.78.0.101/24", "join through one of its hosts"},
		{"west", "10.79.0.12", "", west, "[]"},
		{"west", "10.77.0.12", "", "", "[]"},
		{"west", "10.77.0.12", "10.77.0.100/25", "", "the same prefix length"},
		{"west", "10.77.0.12", east, "", "[" + east + "]"},
		{"west", "10.78.0.11", east, "", "one of this host's subnets"},
		{"west", "10.78.0.11", "10.78.0.11", "", "want an unused address"},
	} {
		p := &invite.Preview{
			Member: "h1", Sites: map[string]string{"h1": "east"}, VIPs: []string{east}, ClientVIPs: []string{east}, VIPSites: map[string]string{east: "east"},
		}
		for address := range strings.FieldsSeq(tc.atWest) {
			p.VIPs, p.VIPSites[address] = append(p.VIPs, address), "west"
		}
		ip := netip.MustParseAddr(tc.address)
		n := newcomer{name: "new", site: tc.site, address: ip, members: []netip.Addr{ip}, networks: []network{{netip.PrefixFrom(ip, 24), "ens3"}}}
		n.backend, n.agent = Role{Name: n.name}.entry(n.withPortOf(":5432")), mapping{}.with("data_directory", "/ours")
		if err := n.chooseVIP(p, tc.option); err != nil {
			setuptest.WantError(t, fmt.Sprint(tc), err, tc.want)
			continue
		}
		file, err := n.configuration(text, configs.Parse(host.ConfigFile, text).Config)
		f := configs.Parse(host.ConfigFile, []byte(render(joinHeader, file)))
		if err != nil || len(f.Faults) > 0 {
			t.Fatalf("%v: %v %v", tc, err, f.Faults)
		}
		var addresses []string
		for _, v := range f.Config.VIP {
			addresses = append(addresses, v.Address)
		}
		if got := fmt.Sprint(addresses); got != tc.want || f.Config.Site != tc.site {
			t.Errorf("%v: the file has the site %q and the virtual IPs %s, want %q and %s", tc, f.Config.Site, got, tc.site, tc.want)
		}
	}
}

func TestCheckDistance(t *testing.T) {
	for _, tc := range []struct {
		state        string
		lease        time.Duration
		milliseconds []time.Duration // results of the attempts; further ones fail
		want         string
	}{
		{"follower", time.Second, []time.Duration{100}, ""},
		{"follower", time.Second, []time.Duration{1000, 300, 40}, ""},
		{"follower", time.Second / 2, []time.Duration{51}, "more than a tenth of watchdog.lease (500ms)"},
		{"leader", time.Second, []time.Duration{150, 120, 130, 140, 150}, "set the lease to at least 2.4s and the heartbeat to at least 480ms"},
		{"leader", time.Minute, []time.Duration{200}, "set the lease to at least 1m0s and the heartbeat to at least 800ms"},
		{"lost", time.Second, []time.Duration{150}, ""},
		{"follower", time.Second, nil, ""},
	} {
		p := &invite.Preview{Lease: tc.lease, Heartbeat: 200 * time.Millisecond, Members: []invite.Member{{Name: "h3", State: tc.state}}}
		left := tc.milliseconds
		err := checkDistance(t.Context(), p, func(context.Context, string, time.Duration) (took time.Duration, err error) {
			if len(left) == 0 {
				return 0, errors.New("no route")
			}
			took, left = left[0]*time.Millisecond, left[1:]
			return took, nil
		})
		setuptest.WantError(t, fmt.Sprint(tc), err, tc.want)
	}
}

func TestDistanceWithLeaderLease(t *testing.T) {
	p := &invite.Preview{Lease: time.Second, Heartbeat: 200 * time.Millisecond, LeaderLease: 50 * time.Millisecond, Members: []invite.Member{{State: "leader"}}}
	err := checkDistance(t.Context(), p, func(context.Context, string, time.Duration) (time.Duration, error) { return 40 * time.Millisecond, nil })
	setuptest.WantError(t, "a round trip of 40 ms", err, "half of watchdog.leader_lease (50ms)")
}

// TestSourceAtSite checks that the responding member needs only those virtual IPs of the host's site that --vip lacks.
func TestSourceAtSite(t *testing.T) {
	const address = "10.78.0.100/24"
	theirs := configs.Parse(host.ConfigFile, []byte(memberFile)).Config
	o := &invite.Offer{Postgres: &invite.Postgres{}, Preview: invite.Preview{VIPs: []string{address}, VIPSites: map[string]string{address: "west"}}}
	j := &joining{server: &host.Server{}, host: newcomer{site: "north", networks: []network{{netip.MustParsePrefix("10.78.0.12/24"), "eth0"}}}}
	setuptest.WantError(t, "another site", j.checkSource(o, theirs), "")
	j.host.site = "west"
	setuptest.WantError(t, "without --vip", j.checkSource(o, theirs), "does not have the virtual IP")
	j.host.vip = mapping{}.with("address", address)
	setuptest.WantError(t, "with --vip", j.checkSource(o, theirs), "")
}
