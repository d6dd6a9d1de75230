package pcp

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// CutOffAfter is how long a member must have been without a lease from the leader before it reports that it
// has lost contact with the majority. It is longer than a normal leader election, so that an election does
// not trigger the report. failover.tolerance can prolong it; see Deps.HasMajority.
const CutOffAfter = timing.CutOffAfter

// cutOffHeader is the response header that carries a CutOff as JSON.
const cutOffHeader = "Pgproxy-Cut-Off"

// CutOff reports that a member is not connected to a majority of the members. Its cluster state may be stale,
// and the other members may have promoted a different primary.
type CutOff struct {
	Member  string    `json:"member"`
	Since   time.Time `json:"since"`
	Primary string    `json:"primary"` // last primary that the member knew; empty if there was none
	// Others lists the other members, which may have a newer cluster state. If New is true, these are the
	// members that this member is waiting for.
	Others []string `json:"others"`
	// New is true if the member has never joined a majority, for example while a new cluster is forming.
	New bool `json:"new,omitempty"`
	// Fault is a local error that prevents the member from holding a lease, such as a full data_dir.
	Fault string `json:"fault,omitempty"`
	// Awaited lists the members that may have taken over, and that the member waits for before it votes.
	Awaited []string `json:"awaited,omitempty"`
	// AwaitedSite is the other of two sites, if no member there has responded since this member started. The wait
	// then lasts up to 24 hours.
	AwaitedSite string `json:"awaited_site,omitempty"`
	// TakeoverOn is the member on whose host a takeover would lose the least. It is empty if none is known.
	TakeoverOn string `json:"takeover_on,omitempty"`
	// Responding lists the other voters that answer this member's link checks, if they and this member form a majority.
	// No takeover is advised then, except during the wait for AwaitedSite, which nothing else ends within a day.
	Responding []string `json:"responding,omitempty"`
}

// takeoverAdvice returns the command that continues the cluster, and where to run it.
func (c *CutOff) takeoverAdvice() string {
	switch c.TakeoverOn {
	case "":
		return "run pgproxy takeover on a host with a usable server."
	case c.Member:
		return "run pgproxy takeover here, on " + c.Member + "."
	}
	return "run pgproxy takeover on " + c.TakeoverOn + "."
}

func (c *CutOff) Error() string {
	condition, explanation := c.Describe()
	return condition + ": " + explanation
}

// Describe returns the two parts of the error's text: the member's condition, and its explanation.
func (c *CutOff) Describe() (condition, explanation string) {
	since := c.Since.UTC().Format(time.DateTime)
	noMajority := fmt.Sprintf("%s HAS NO MAJORITY since %s UTC", c.Member, since)
	advice := "If the lost hosts are off, " + c.takeoverAdvice()
	switch {
	case c.Fault != "":
		return fmt.Sprintf("%s CANNOT SERVE since %s UTC", c.Member, since), c.Fault + "."
	case c.AwaitedSite != "":
		return noMajority, fmt.Sprintf("this host has booted or pgproxy has restarted, so it waits up to 24 hours for the site %s, which may have taken over. Repair the link. "+
			"If %[1]s is off and has not taken over, %s First stop pgproxy on the other hosts of this site, including a witness.", c.AwaitedSite, c.takeoverAdvice())
	case len(c.Awaited) > 0:
		if len(c.Responding) > 0 {
			advice = "A majority of the members is running, and continues after that wait."
		}
		return noMajority, fmt.Sprintf("it waits up to failover.start_wait for %s, which may have taken over. %s", strings.Join(c.Awaited, " and "), advice)
	case c.New && len(c.Others) == 0:
		return c.Member + " has not joined a cluster yet", "it is waiting for the other members to add it. If all hosts were reset, run pgproxy watchdog create."
	case c.New:
		return fmt.Sprintf("%s is waiting for %s", c.Member, strings.Join(c.Others, " and ")), "a new cluster starts when all members are connected."
	case c.Primary != "":
		explanation = fmt.Sprintf("the last known primary is %s, but another server may have been promoted.", c.Primary)
	default:
		explanation = "there was no primary at that time, but a server may have been promoted since."
	}
	switch {
	case len(c.Responding) > 0:
		explanation += fmt.Sprintf(" Small messages get a response from %s, so a majority of the members is running. Run pgproxy status there. "+
			"Unless it shows another cause, the network between the members may drop large packets or new connections; check the MTU and the firewalls.",
			strings.Join(c.Responding, " and "))
	case len(c.Others) > 0:
		explanation += " Repeat your command on " + strings.Join(c.Others, " or ") + ". " + advice
	}
	return noMajority, explanation
}

// HasMajority reports whether this member has a lease, or has lacked one for no longer than an election or a tolerated
// silence explains.
func (d *Deps) HasMajority() bool {
	return time.Since(d.LeaseEnd()) < d.Timers.WithTolerance(d.Cluster.State().Tolerance).NoMajority()
}

// cutOff returns the details if this member has lost contact with the majority, and nil otherwise.
func (d *Deps) cutOff() *CutOff {
	since := d.LeaseEnd()
	if d.HasMajority() {
		return nil
	}
	c := &CutOff{Member: d.Member, Since: since, Primary: d.Cluster.State().Primary, New: d.Cluster.State().Epoch == 0, Fault: d.fault()}
	status := d.Watchdog()
	c.Awaited, c.AwaitedSite, c.TakeoverOn = status.Awaited, status.AwaitedSite, status.TakeoverOn
	if c.Responding = status.respondingMajority(d.Member); c.Responding != nil && c.AwaitedSite == "" {
		c.TakeoverOn = ""
	}
	for _, m := range status.Members {
		c.New = c.New && m.State != stateUnknown // a member of the Raft configuration proves that a cluster exists
		if m.Name != d.Member && m.State != stateNotMember {
			c.Others = append(c.Others, m.Name)
		}
	}
	return c
}

// respondingMajority returns the voters to which a link of the member self is up, if they and self form a majority of the
// voters. Otherwise it returns nil. A member whose data_dir is empty or takes no writes cannot vote.
func (s *WatchdogStatus) respondingMajority(self string) (others []string) {
	voters, running := 0, 0
	for _, m := range s.Members {
		if m.NoVote || m.State == stateNotMember {
			continue
		}
		voters++
		linked := slices.ContainsFunc(s.Links, func(l cluster.MemberLink) bool { return l.To == m.Name && l.State == cluster.LinkUp })
		switch {
		case m.Name == s.Broken || slices.Contains(s.Empty, m.Name):
		case m.Name == self:
			running++
		case linked:
			running, others = running+1, append(others, m.Name)
		}
	}
	if running <= voters/2 {
		return nil
	}
	return others
}

// setHeader stores c in the header of a response.
func (c *CutOff) setHeader(h http.Header) error {
	data, err := json.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	h.Set(cutOffHeader, string(data))
	return nil
}

// parseCutOff returns the CutOff in a response header, or nil if there is none.
func parseCutOff(h http.Header) *CutOff {
	c := new(CutOff)
	if json.Unmarshal([]byte(h.Get(cutOffHeader)), c) != nil {
		return nil
	}
	return c
}

// nodes returns the backends as this member sees them now.
func (d *Deps) nodes(cut *CutOff) []Node { return shownNodes(d.Cluster.State(), d.Observations(), cut) }

// shownNodes is like Nodes. However, if the member has lost its majority (cut is not nil), all roles are
// reported as unknown, and so is the status of every server that the member cannot reach.
func shownNodes(s *cluster.State, observed map[string]cluster.Observation, cut *CutOff) []Node {
	rows := Nodes(s, observed)
	if cut == nil {
		return rows
	}
	for i := range rows {
		n := &rows[i]
		if n.Role != cluster.RoleUnknown.String() {
			n.Was = n.Role
		}
		n.Role, n.LagBytes, n.LagSeconds = cluster.RoleUnknown.String(), nil, nil
		if o := observed[n.Name]; !o.Alive || o.Address != n.Address {
			n.Status = statusNotReached
		}
	}
	return rows
}

// statusNotReached is the status that a member without a majority reports for a server that it cannot reach.
const statusNotReached = "unknown"
