package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// NewSiteChaos returns a Chaos that runs the rounds of a plan, on a cluster with its Options. It plays the operator
// where pgproxy waits for one, and checks more rules:
//
//  12. Writes return within 20 s, even while a single fault lasts, unless the manual lists the situation. In that case
//     they return after the operator's steps. With sites, the limit after the loss of a site, host or server is 10 s.
//     The tolerance extends these limits (see outageLimit).
//  13. A fence device switches off only a host that a fault affects, and never both hosts.
//  14. Status names a key that differs on one host.
//  15. With a subscriber, each consumer has exactly the primary's rows, unless pgproxy reports its slot as lost.
//  16. A slot is lost only if pgproxy has shown it as not ready, or after an accepted loss or a restored disk.
//  17. A statement that was still queued when its client's FIN or RST reached pgproxy never runs.
//  18. Within 10 s after an overload ends, nine tenths of the earlier throughput are back.
//  19. Load alone replaces no primary, moves no virtual IP and ends no member.
//  20. A silence that pgproxy must tolerate does none of that either, and no client on the primary gets an error.
//
// A busy round with many sessions also checks rule 22: none gets SQLSTATE 53300, none ends while its pgproxy runs, and
// none gets any error from a planned change. A round with power cuts also checks rule 24: no acknowledged row is lost if
// the primary's host returns in time.
func NewSiteChaos(seed uint64, plan site.Plan, log func(format string, args ...any)) (*Chaos, error) {
	known := slices.Concat(Menu(plan.Site))
	for _, entry := range plan.Faults {
		_, noSilence := site.ParseSilence(entry)
		_, notBusy := site.ParseBusy(entry)
		_, noPowerCut := site.ParsePowerCut(entry)
		if notBusy == nil && !plan.Site.SuitsBusy() {
			return nil, fmt.Errorf("fault %s: docs/dev/testing.md lists the installations for busy rounds, and %s is not one", entry, plan.Site)
		}
		if noSilence == nil || notBusy == nil || noPowerCut == nil || slices.Contains(site.Overloads, entry) {
			continue
		}
		name, role, _ := strings.Cut(entry, "@")
		if !slices.Contains(known, name) || !slices.Contains([]string{"", "primary", "standby"}, role) {
			return nil, fmt.Errorf("fault %s: want one of %s, optionally followed by @primary or @standby, or one of %s; %w; %w; %w",
				entry, strings.Join(known, ", "), strings.Join(site.Overloads, ", "), noSilence, notBusy, noPowerCut)
		}
	}
	c, err := NewChaos(seed, nil, log)
	if err != nil {
		return nil, err
	}
	if c.tolerance, err = time.ParseDuration(cmp.Or(plan.Tolerance, site.DefaultTolerance.String())); err != nil {
		return nil, fmt.Errorf("read the tolerance: %w", err)
	}
	c.source.Seed(seed, uint64(crc32.ChecksumIEEE([]byte(plan.Site.String()))))
	c.plan, c.key = &plan, newDifferingKey(plan.Site)
	if hasPowerCut(plan) {
		c.maxLoss = shortMaxLoss
	}
	c.Asynchronous = plan.Site[site.Synchronous] == "off"
	return c, errors.Join(c.Omit(ClockSteps), c.Omit(promotedByHand)) // c.faults supplies the second fault of a round
}

// Options returns the options of a cluster for the plan of NewSiteChaos.
func (c *Chaos) Options() rig.Options {
	o := SiteOptions(c.plan.Site)
	o.Tolerance = c.plan.Tolerance
	if hasBusyRound(*c.plan) {
		o.SlowDisks, o.Watched, o.Settings = true, true, map[string]string{"max_connections": fmt.Sprint(manySessions + 200)}
	}
	if hasPowerCut(*c.plan) {
		o.SlowDisks = true
		o.Sections = strings.Replace(o.Sections, "failover: {", fmt.Sprintf("failover: {start_wait: %v, max_loss: %v, ", shortStartWait, c.maxLoss), 1)
	}
	if o.TLS = hasCrowd(*c.plan); o.TLS {
		if !strings.Contains(o.Sections, "pool: {") {
			o.Sections += "pool: {mode: transaction}\n"
		}
		o.Sections = strings.Replace(o.Sections, "pool: {", fmt.Sprintf("pool: {size: %d, ", crowdPool), 1)
	}
	return o
}

// SiteOptions returns the options of a cluster for s.
func SiteOptions(s site.Site) rig.Options {
	o := rig.Options{
		Servers: s.Servers(), Witness: s[site.Hosts] == "witness", Fence: s[site.Hosts] == "fence", Priority: s.Priority(),
		Networks: s[site.Networks] == "three-networks", OwnHostOnly: s[site.Files] == "own-files", Sites: sitePlans(s),
	}
	o.InitRules = o.OwnHostOnly
	o.Outside, o.ConfigFile = true, true // as on Debian, so that a host keeps its configuration without its data
	o.Gateway = o.Networks               // as docs/networks.md asks
	if s.TwoMembers() {
		o.Watchdog = "two_hosts: " + s[site.Hosts] + "\n"
	} else if o.OwnHostOnly && !s.HasSites() {
		o.Watchdog = "two_hosts: primary_continues\n" // as init writes it; it applies while the cluster passes through two members
	}
	mode := s[site.Synchronous]
	if s.HasSites() && mode != "off" {
		mode += ", synchronous_site: other"
	}
	if s.SubscriberVersion() != 0 {
		o.Settings = map[string]string{"wal_level": "logical"}
	}
	o.Sections = "failover: {synchronous: " + mode + "}\n"
	if o.Watched = s[site.Reads] == "prepared-reads"; o.Watched {
		o.Sections += "pool: {mode: transaction, prepare: [{constants: true}]}\nbalance: {transactions: until_write}\n"
	}
	return o
}

// prepareSite adds the other hosts to the first one, if each file lists only its own host.
func (c *Chaos) prepareSite(ctx context.Context, cluster *rig.Cluster) error {
	if c.plan.Site[site.Files] != "own-files" {
		return nil
	}
	for _, h := range cluster.Hosts[1:] {
		if err := addMember(ctx, cluster.Hosts, cluster.Hosts[0], h); err != nil {
			return err
		}
	}
	return nil
}

// addMember starts the member of h, which has no state, and adds it to the cluster of via.
func addMember(ctx context.Context, all []*rig.Host, via, h *rig.Host) error {
	if err := h.StartMember(); err != nil {
		return err
	}
	args := []string{"watchdog", "add", h.Name, h.MemberAddress()}
	if slices.ContainsFunc(all, func(o *rig.Host) bool { return !o.HasServer }) {
		args[3] = h.CommonAddress()
	}
	if !h.HasServer {
		args = append(args, "--witness")
	}
	return await.Poll(ctx, h.Name+" votes", func(ctx context.Context) error {
		if v, err := viewOf(ctx, via); err != nil || votes(v, h) {
			return err
		}
		_, err := via.PCP(ctx, args...)
		sleep.For(ctx, lookEvery)
		return errors.Join(errors.New("it has no vote"), err)
	}, await.Limit(waitTimeout))
}

// drawForSite returns the injections of a round of the plan. A fault that can persist does so in half of the rounds,
// and always if the plan names a role. Half of the other basic faults are combined with a second one.
func (c *Chaos) drawForSite(ctx context.Context, r *Run, number int) []injection {
	name, role, _ := strings.Cut(c.plan.Faults[number-1], "@")
	all := slices.Concat(faults, siteFaults, crowdFaults)
	i := slices.IndexFunc(all, func(f fault) bool { return f.name == name })
	t := target{Run: r, random: c.random, host: r.Primary, other: c.drawStandby(ctx, r), lasts: c.drawDuration()}
	if planned, err := site.ParseSilence(c.plan.Faults[number-1]); err == nil {
		return []injection{c.drawSilence(t, planned)}
	}
	if planned, err := site.ParseBusy(name); err == nil {
		return []injection{c.drawBusy(t, planned)}
	}
	if planned, err := site.ParsePowerCut(name); err == nil {
		return []injection{c.drawPowerCut(t, planned)}
	}
	if role == "standby" || role == "" && (c.random.IntN(2) == 0 || name == "promote" || name == "recover") {
		t.host, t.other = t.other, t.host
	}
	persists := slices.Contains(canPersist, name) && (role != "" || c.random.IntN(2) == 0)
	if persists {
		t.lasts = persistsAtMost
	}
	s := all[i].on(t)
	s.name = name
	if s.host == nil {
		s.host = t.host
	}
	if s.persists = s.persists || persists; s.persists {
		s.lasts = max(s.lasts, persistsAtLeast+c.slowerBy())
	} else if s.lasts == 0 {
		s.lasts = t.lasts
	}
	if name == promotedByHand {
		s.host, s.operate = t.standby(), nil // the operator finds the server in quarantine
	} else if i < len(faults) && !s.persists && role == "" && c.random.IntN(2) == 0 {
		return c.withSecond(r, s)
	}
	return []injection{s}
}

// drawStandby returns the host of a standby. In two of three draws it prefers a synchronous one.
func (c *Chaos) drawStandby(ctx context.Context, r *Run) *rig.Host {
	standbys := except(r.Servers(), r.Primary)
	drawn := standbys[c.random.IntN(len(standbys))]
	if c.random.IntN(3) > 0 {
		for _, h := range standbys {
			if state, _ := r.Primary.Query(ctx, "SELECT sync_state FROM pg_stat_replication WHERE "+isStandby(h)); state == "sync" || state == "quorum" {
				return h
			}
		}
	}
	return drawn
}

// except returns a copy of hosts without one host.
func except(hosts []*rig.Host, omit *rig.Host) []*rig.Host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *rig.Host) bool { return h == omit })
}

// each calls do for each host, and joins the errors.
func each(hosts []*rig.Host, do func(*rig.Host) error) (err error) {
	for _, h := range hosts {
		err = errors.Join(err, do(h))
	}
	return err
}
