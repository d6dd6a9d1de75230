package scenario

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// writesReturn is the time within which writes must return, unless a wait applies.
const writesReturn = 20 * time.Second

// wait is a situation in which writes may stop for longer than writesReturn. Its value is the beginning of its
// description in docs/troubleshooting.md.
type wait string

const (
	waitMajority    wait = "Half or more of the members are lost"
	waitTwoHosts    wait = "With `two_hosts: wait`"
	waitPrimaryHost wait = "With `two_hosts: primary_continues`"
	waitSlowDevice  wait = "With `two_hosts: fence`, the device"
	waitHang        wait = "With `two_hosts: fence`, a host is overloaded, its pgproxy or its disk hangs, or the link loses packets"
	waitIsolated    wait = "With `two_hosts: fence` and no `vip.check`"
	waitExcluded    wait = "The primary fails, and every remaining standby has `failover_priority: 0`"
	waitStrict      wait = "No standby confirms commits"
	waitRepeated    wait = "A primary was replaced because it could not write, refused logins or was unreachable"
	waitKey         wait = "A host fails while `failover.mode` or `watchdog.two_hosts` differs"
	waitLease       wait = "One of two hosts fails while a member has a longer `watchdog.lease`"
)

// operatorAfter returns the time without writes after which the operator intervenes, or 0 if pgproxy needs no operator.
func (w wait) operatorAfter() time.Duration {
	if w == "" || w == waitLease {
		return 0
	}
	if w == waitHang { // pgproxy ends most of these waits by itself
		return 2 * writesReturn
	}
	return writesReturn
}

// allowedWait returns the situation of the manual that a fault creates, or "" if writes must return by themselves. It
// uses only the installation and the fault, and nothing that pgproxy reports.
func (c *Chaos) allowedWait(s injection, servers []*rig.Host, primary *rig.Host) wait {
	in := c.plan.Site
	usable := 0 // the unaffected servers that can be the primary or a synchronous standby
	for _, h := range except(servers, s.host) {
		if priority, set := in.Priority()[h.Name]; !set || priority > 0 || h == primary {
			usable++
		}
	}
	losesMember := !strings.HasPrefix(s.part, "server of ") && !slices.Contains([]string{"operator", "load", "address"}, s.part)
	mayRepeat := strings.HasPrefix(s.part, "disk of ") || s.part == "network" && in[site.Networks] == "three-networks"
	switch {
	case s.waits != "":
		return s.waits
	case in[site.Hosts] == "wait" && losesMember:
		return waitTwoHosts
	case in[site.Hosts] == "primary_continues" && losesMember && s.host == primary:
		return waitPrimaryHost
	case in[site.Hosts] == "fence" && slices.Contains([]string{"pgproxy-frozen", "host-frozen", "disk-stalled", "packet-loss"}, s.name):
		return waitHang
	case s.name == "slow-fence" && s.host == primary && in[site.Networks] == "one-network": // which has no vip.check
		return waitIsolated
	case usable == 0:
		return waitExcluded
	case usable == 1 && in[site.Synchronous] == "strict":
		return waitStrict
	case c.key.host != nil && in[site.Difference] != "lease-differs":
		return waitKey
	case mayRepeat && s.host == primary && len(timelines(c.writers)) > 1:
		return waitRepeated
	case c.key.host != nil && in.TwoMembers():
		return waitLease
	}
	return ""
}

// checkOutage checks the time limit of rule 12.
func (o *operator) checkOutage() error {
	outage := longestOutage(o.Writer.Attempts(), o.dueFrom)
	switch {
	case outage <= o.limit:
		o.Log("  no writes for %.1f s", outage.Seconds())
	case o.waits != "":
		o.Log("  no writes for %.1f s, as the manual says: %s", outage.Seconds(), o.waits)
	default:
		return fmt.Errorf("rule 12: %w", &late.Error{Bound: o.limit, Err: fmt.Errorf("writes returned after %.1f s", outage.Seconds())})
	}
	return nil
}

// longestOutage returns the longest time after from that passed before a row was acknowledged.
func longestOutage(rows []ledger.Row, from time.Time) (outage time.Duration) {
	for _, row := range rows {
		if row.Outcome == ledger.Acked && row.Done.After(from) {
			outage, from = max(outage, row.Done.Sub(from)), row.Done
		}
	}
	return outage
}

// fencesJustified checks rule 13. A network fault affects both hosts, because neither can tell whose cable has failed.
func fencesJustified(fenced []*rig.Host, injections []injection) error {
	for _, h := range fenced {
		if !slices.ContainsFunc(injections, func(s injection) bool {
			return s.part == "network" || s.host == h && s.part != "load" && s.part != "operator"
		}) {
			return fmt.Errorf("rule 13: the healthy host %s was switched off", h.Name)
		}
		if h != fenced[0] && injections[0].waits != waitSlowDevice {
			return fmt.Errorf("rule 13: both hosts were switched off: %s", names(fenced))
		}
	}
	return nil
}
