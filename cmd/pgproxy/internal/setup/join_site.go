package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// inspectSite checks the options --site and --vip against the cluster, and the distance to its members.
func (j *joining) inspectSite(ctx context.Context, p *invite.Preview) error {
	h := &j.host
	if err := checkSite(p, h.site); err != nil || h.site == "" {
		return err
	}
	if err := h.chooseVIP(p, j.Role.VIP); err != nil {
		return err
	}
	if address := h.vip.text("address"); address != "" && !slices.Contains(p.VIPs, address) {
		if err := checkUnowned(ctx, vip.Config{Address: address, Interface: h.vip.text("interface")}); err != nil {
			return err
		}
	}
	return checkDistance(ctx, p, roundTrip)
}

// checkSite returns an error unless both the host and the cluster have sites, or neither has. It also refuses another
// spelling of an existing site.
func checkSite(p *invite.Preview, site string) error {
	switch {
	case site == "" && len(p.Sites) > 0:
		names := slices.Compact(slices.Sorted(maps.Values(p.Sites)))
		return fmt.Errorf("every host of this cluster has a site (%s); name this host's with --site", strings.Join(names, ", "))
	case site == "":
	case slices.ContainsFunc(p.Backends, func(b invite.Backend) bool { return b.Storage != "" }):
		return errors.New("a cluster with a DRBD disk cannot have sites; leave out --site")
	case len(p.Sites) == 0:
		return errors.New("--site needs a site on every member of the cluster; set those first, as sites.md describes, or leave out --site")
	}
	for _, name := range p.Sites {
		if name != site && strings.EqualFold(name, site) {
			return fmt.Errorf("the cluster has the site %s, which differs from %s only in case; use the same spelling", name, site)
		}
	}
	return nil
}

// chooseVIP sets the virtual IP that the host lists because of --vip, which has the value given. The members of a site
// must list the same addresses, and a host inherits them only from a member at its own site.
func (n *newcomer) chooseVIP(p *invite.Preview, given string) error {
	if given != "" {
		var placed firstHost
		if _, err := placed.placeVIPs([]mapping{mapping{}.with("address", given)}, n.networks, n.address); err != nil {
			return err
		}
		if len(placed.taken) > 0 {
			return errTaken(placed.taken[0])
		}
		n.vip = placed.vips[0]
	}
	address, inherits := n.vip.text("address"), p.Sites[p.Member] == n.site
	var atSite []string
	for _, v := range p.VIPs {
		if site := p.VIPSites[v]; site == n.site || inherits && slices.Contains(p.ClientVIPs, v) {
			atSite = append(atSite, v)
		} else if address != v && withoutPrefix(v) == withoutPrefix(address) {
			return fmt.Errorf("the cluster has the virtual IP %s; to share it between sites, give the same prefix length", v)
		}
	}
	missed := slices.ContainsFunc(atSite, func(v string) bool { return v != address && n.deviceFor(vip.Config{Address: v}) != "" })
	switch {
	case n.witness || len(atSite) == 0:
	case len(atSite) > 1 && !inherits && missed:
		return fmt.Errorf("the site %s has several virtual IPs; join through one of its hosts, without --vip", n.site)
	case !inherits && missed, address != "" && !slices.Contains(atSite, address):
		return fmt.Errorf("the site %s has the virtual IP %s; give that with --vip, or join through one of its hosts without --vip", n.site, strings.Join(atSite, " and "))
	}
	return nil
}

func withoutPrefix(address string) string {
	ip, _, _ := strings.Cut(address, "/")
	return ip
}

// clientVIPs returns the virtual IPs at which clients may reach this host.
func (n *newcomer) clientVIPs(p *invite.Preview) []string {
	if n.vip != nil {
		return []string{n.vip.text("address")}
	}
	if p.Sites[p.Member] != n.site {
		return nil
	}
	return p.ClientVIPs
}

// siteNotes describes the host's site and virtual IP for the plan.
func (n *newcomer) siteNotes(p *invite.Preview) (notes []string) {
	if n.site == "" {
		return nil
	}
	if slices.Contains(slices.Collect(maps.Values(p.Sites)), n.site) {
		notes = append(notes, "It is at the site "+n.site+".")
	} else {
		notes = append(notes, "It is the first host of the new site "+n.site+".")
	}
	if n.vip != nil {
		notes = append(notes, "Clients at that site connect to the virtual IP "+n.vip.text("address")+".")
	} else if !n.witness && p.Sites[p.Member] != n.site && len(p.VIPs) > 0 {
		notes = append(notes, "Without --vip, this host never holds a virtual IP.")
	}
	return notes
}

// checkDistance returns an error if the round trip to a running member is too long for the cluster's timers.
// measure is like roundTrip.
func checkDistance(ctx context.Context, p *invite.Preview, measure func(context.Context, string, time.Duration) (time.Duration, error)) error {
	const attempts = 5 // A busy host or a lost packet makes single attempts slow.
	timers := timing.New(timing.Settings{Heartbeat: p.Heartbeat, LeaderLease: p.LeaderLease, Lease: p.Lease})
	limit := timers.MaxRoundTrip()
	for _, m := range p.Members {
		if m.State != string(watchdog.StateLeader) && m.State != string(watchdog.StateFollower) {
			continue
		}
		var times []time.Duration
		for range attempts {
			took, err := measure(ctx, m.Address, 2*(limit+time.Second))
			if err != nil { // The members may reach this host on another network. Admission fails if they cannot.
				break
			}
			if times = append(times, took); took <= limit {
				break
			}
		}
		if len(times) > 0 && slices.Min(times) > limit {
			best := slices.Min(times).Round(time.Millisecond)
			if p.LeaderLease != 0 && best > p.LeaderLease/2 {
				return fmt.Errorf("a round trip to %s takes %v, which is more than half of watchdog.leader_lease (%v); "+
					"remove that key on every member, and restart them one at a time", m.Name, best, p.LeaderLease)
			}
			needed := timers.ForRoundTrip(best)
			return fmt.Errorf("a round trip to %s takes %v, which is more than a tenth of watchdog.lease (%v) or half of watchdog.heartbeat (%v); "+
				"set the lease to at least %v and the heartbeat to at least %v on every member, and restart them one at a time",
				m.Name, best, p.Lease, p.Heartbeat, needed.Lease(), needed.Heartbeat())
		}
	}
	return ctx.Err()
}

// roundTrip returns the time that a TCP connection to address takes.
func roundTrip(ctx context.Context, address string, timeout time.Duration) (time.Duration, error) {
	to, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	conn, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	return time.Since(began), nil
}
