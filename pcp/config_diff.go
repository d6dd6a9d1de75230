package pcp

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// describeVerb is the forwarded request for Deps.Describe.
	describeVerb = "describe-configuration"
	// describeTimeout limits a member's work on that request.
	describeTimeout = 3 * time.Second
)

// extensionPrefix begins the Difference.Key of an extension.
const extensionPrefix = "extension."

// databasePrefix begins the Difference.Key of a collation or a file that a database needs.
const databasePrefix = "database."

// changePrefix begins each sentence about a change that a switchover causes.
const changePrefix = "after the switchover, "

// ConfigDiff lists what differs between the hosts.
type ConfigDiff struct {
	Differences []Difference `json:"differences"`
	// Unknown has the reason why a host, or a part of its configuration, was not compared.
	Unknown map[string]string `json:"unknown,omitempty"`
}

// Difference is a value that is not the same on all hosts.
type Difference struct {
	// Key is a key of pgproxy.yaml, client_rules, postgresql.SETTING, pg_hba.conf, pg_ident.conf, extension.NAME,
	// database.NAME.collation.NAME or database.NAME.FILE.
	Key string `json:"key"`
	// Values has the value on each member. It is empty for the default. A text that may contain a secret is replaced
	// with "(text 1)", "(text 2)" and so on.
	Values map[string]string `json:"values"`
	// Rules has, for a list of HBA rules, the rules of each member that another member lacks.
	Rules map[string][]string `json:"rules,omitempty"`
}

// DescribeMember returns the current configuration of a member and its server.
func (d *Deps) DescribeMember(ctx context.Context, member string) (h cluster.HostConfiguration, err error) {
	if member == d.Member {
		ctx, cancel := context.WithTimeout(ctx, describeTimeout)
		defer cancel()
		return d.Describe(ctx), nil
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout+time.Second)
	defer cancel()
	err = d.callMember(ctx, member, describeVerb, nil, &h)
	return h, err
}

// describeHosts asks the given members, or all that serve clients, for their configuration. unknown has the reason
// for each missing or incomplete response.
func (d *Deps) describeHosts(ctx context.Context, only ...string) (hosts map[string]cluster.HostConfiguration, unknown map[string]string) {
	members := d.otherMembers(ctx)
	if d.Describe != nil {
		members[d.Member] = nil
	}
	hosts, unknown = make(map[string]cluster.HostConfiguration), make(map[string]string)
	var mu sync.Mutex
	var asked sync.WaitGroup
	for member, err := range members {
		if len(only) > 0 && !slices.Contains(only, member) {
			continue
		}
		asked.Go(func() {
			var h cluster.HostConfiguration
			if err == nil {
				h, err = d.DescribeMember(ctx, member)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil:
				unknown[member] = oneLine(err.Error())
			case h.ServerError != "":
				unknown[member] = "its server: " + oneLine(Brief(h.ServerError))
			case h.Server != nil && h.Server.Unchecked > 0:
				unknown[member] = fmt.Sprintf("the extensions of %d of its databases are not known", h.Server.Unchecked)
			}
			if h.Keys != nil { // a witness has none
				hosts[member] = h
			}
		})
	}
	asked.Wait()
	return hosts, unknown
}

// differences compares the hosts: first their pgproxies, and then their servers.
func differences(hosts map[string]cluster.HostConfiguration) []Difference {
	keys, settings := make(map[string]cluster.Values), make(map[string]cluster.Values)
	clientRules, serverRules := make(map[string][]string), make(map[string][]string)
	for member, h := range hosts {
		keys[member], clientRules[member] = h.Keys, h.Rules
		if h.Server != nil {
			settings[member], serverRules[member] = serverValues(h.Server), h.Server.Rules
		}
	}
	all := append(differingValues(keys), differingValues(settings)...)
	for i := range all {
		switch d := &all[i]; {
		case d.Key == cluster.ClientRules:
			d.Rules = unsharedRules(clientRules)
		case d.Key == cluster.ServerRules:
			d.Rules = unsharedRules(serverRules)
		case strings.HasPrefix(d.Key, extensionPrefix):
			for member, value := range d.Values {
				d.Values[member] = cmp.Or(value, "present")
			}
		case strings.HasPrefix(d.Key, databasePrefix):
			for member, value := range d.Values {
				d.Values[member] = cmp.Or(value, "as needed")
			}
		}
	}
	return all
}

// serverValues returns the settings, the missing extensions and the unmet needs of a server, by Difference.Key.
func serverValues(s *cluster.ServerConfiguration) cluster.Values {
	all := make(cluster.Values)
	for name, value := range s.Settings {
		if name != cluster.ServerRules && name != cluster.ServerMaps {
			name = cluster.PostgresPrefix + name
		}
		all[name] = value
	}
	for _, name := range cluster.MissingExtensions(s.Extensions) {
		all[extensionPrefix+name] = "missing"
	}
	for _, n := range s.Needs {
		if n.Unmet() {
			all[databasePrefix+n.Database+"."+cmp.Or(n.File, "collation."+cmp.Or(n.Collation, "default"))] = n.State()
		}
	}
	return all
}

// differingValues returns the values that are not the same on all members, sorted by key.
func differingValues(byMember map[string]cluster.Values) []Difference {
	var keys []string
	for _, own := range byMember {
		for _, other := range byMember {
			keys = append(keys, own.Differing(other)...)
		}
	}
	slices.Sort(keys)
	all := []Difference{}
	for _, key := range slices.Compact(keys) {
		d, digests := Difference{Key: key, Values: make(map[string]string)}, []string(nil)
		for _, member := range slices.Sorted(maps.Keys(byMember)) {
			value := byMember[member][key]
			if cluster.IsDigest(value) {
				if !slices.Contains(digests, value) {
					digests = append(digests, value)
				}
				value = fmt.Sprintf("(text %d)", slices.Index(digests, value)+1)
			}
			d.Values[member] = value
		}
		all = append(all, d)
	}
	return all
}

// unsharedRules returns the rules of each member that another member lacks.
func unsharedRules(byMember map[string][]string) map[string][]string {
	having := make(map[string]int)
	for _, rules := range byMember {
		for _, rule := range slices.Compact(slices.Sorted(slices.Values(rules))) {
			having[rule]++
		}
	}
	only := make(map[string][]string)
	for member, rules := range byMember {
		for _, rule := range rules {
			if having[rule] < len(byMember) {
				only[member] = append(only[member], rule)
			}
		}
	}
	return only
}

// configDiff responds with the differences between the hosts.
func (s *Server) configDiff(ctx context.Context, r *request) error {
	hosts, unknown := s.deps.describeHosts(ctx)
	return r.out.value(ConfigDiff{Differences: differences(hosts), Unknown: unknown})
}

// switchoverChanges returns a sentence for each change that clients would see after a switchover from the primary
// to the server target. With restarted, it omits the settings that wait for a restart on either server.
func (d *Deps) switchoverChanges(ctx context.Context, target string, restarted bool) (lines []string) {
	state := d.Cluster.State()
	from, to := state.UpPrimary(), state.UpStandby(target)
	if d.Describe == nil || from == nil || to == nil || from.Agent == "" || to.Agent == "" {
		return nil
	}
	hosts, unknown := d.describeHosts(ctx, from.Agent, to.Agent)
	before, after := hosts[from.Agent].Server, hosts[to.Agent].Server
	if before == nil || after == nil {
		missing := map[bool]string{true: from.Agent, false: to.Agent}[before == nil]
		return []string{fmt.Sprintf("the settings of %s and %s were not compared (%s: %s)", from.Name, to.Name, missing, unknown[missing])}
	}
	lines = serverChanges(from.Name, to.Name, before, after, restarted)
	// serverChanges has a missing file.
	items := slices.DeleteFunc(d.Observations()[to.Name].Host.Items(), func(i cluster.HostItem) bool {
		return i.PrimaryLacks || i.StandbyLacks && i.Kind == cluster.ItemDictionary
	})
	if len(items) > 0 {
		lines = append(lines, fmt.Sprintf("the host of %s differs: %s", to.Name, cluster.DescribeItems(items)))
	}
	return lines
}

// serverChanges is like switchoverChanges, for the configurations of the primary from and the standby to.
func serverChanges(from, to string, before, after *cluster.ServerConfiguration, restarted bool) (lines []string) {
	for _, n := range after.Needs {
		switch {
		case !n.Unmet() || slices.Contains(before.Needs, n):
		case n.Missing:
			lines = append(lines, fmt.Sprintf("%s%s is %s", changePrefix, n.Name(), n.State()))
		default:
			lines = append(lines, fmt.Sprintf("%s%s has %s, so its indexes must be rebuilt", changePrefix, n.Name(), n.State()))
		}
	}
	pending := slices.Concat(before.Pending, after.Pending)
	for _, diff := range differences(map[string]cluster.HostConfiguration{from: {Server: before}, to: {Server: after}}) {
		waits := restarted && slices.Contains(pending, strings.TrimPrefix(diff.Key, cluster.PostgresPrefix))
		if !waits && !strings.HasPrefix(diff.Key, databasePrefix) {
			lines = append(lines, diff.changes(from, to)...)
		}
	}
	return lines
}

// changes describes how the value changes for clients if the server to replaces the primary from.
func (d Difference) changes(from, to string) (lines []string) {
	const prefix = changePrefix
	was, is := cmp.Or(d.Values[from], "the default"), cmp.Or(d.Values[to], "the default")
	if name, ok := strings.CutPrefix(d.Key, extensionPrefix); ok {
		return []string{fmt.Sprintf("%sthe files of the extension %s are %s", prefix, name, is)}
	}
	for _, rule := range d.Rules[from] {
		lines = append(lines, fmt.Sprintf("%s%s lacks the rule: %s", prefix, d.Key, rule))
	}
	for _, rule := range d.Rules[to] {
		lines = append(lines, fmt.Sprintf("%s%s also has the rule: %s", prefix, d.Key, rule))
	}
	switch name := strings.TrimPrefix(d.Key, cluster.PostgresPrefix); {
	case len(lines) > 0:
		return lines
	case d.Key == cluster.ServerRules:
		return []string{prefix + "the rules of " + name + " have another order"}
	case strings.HasPrefix(was, "(text ") || strings.HasPrefix(is, "(text "):
		return []string{prefix + name + " is different"}
	default:
		return []string{fmt.Sprintf("%s%s is %s instead of %s", prefix, name, is, was)}
	}
}

// planPromote responds with the changes that clients would see after a switchover.
func (s *Server) planPromote(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	slots, err := s.deps.currentSlots(ctx)
	plan := promotePlan{Changes: append([]string{}, s.deps.switchoverChanges(ctx, o.Node, false)...)}
	unlogged := s.deps.unloggedWarning(ctx, o.Node)
	if unlogged != "" {
		plan.Changes = append(plan.Changes, unlogged)
	}
	plan.Changes = append(plan.Changes, slotWarnings(slots, err, o.Node)...)
	if s.primaryWorks(ctx) {
		plan.Refusals.Unlogged = unloggedRefusal(unlogged)
		if text, coming := slotsRefusal(s.deps.Cluster.State(), slots, o.Node); !coming {
			plan.Refusals.Slots = text
		}
	}
	return r.out.value(plan)
}

type promotePlan struct {
	Changes  []string     `json:"changes"`
	Refusals lossRefusals `json:"refusals,omitzero"`
}

// sendChanges streams an event for each change that clients will see after the switchover to node.
func (s *Server) sendChanges(ctx context.Context, r *request, node string) error {
	for _, text := range s.deps.switchoverChanges(ctx, node, false) {
		e := Event{At: time.Now(), Epoch: s.deps.Cluster.State().Epoch, Backend: node, Node: node, Kind: "settings_change", Text: text}
		if err := r.out.item(e); err != nil {
			return err
		}
	}
	return nil
}

// ConfigDiff returns what differs between the hosts.
func (c *Client) ConfigDiff(ctx context.Context) (diff ConfigDiff, err error) {
	return diff, c.get(ctx, "config/diff", &diff)
}

// PlanPromote returns a sentence for each change that clients would see after a switchover to node.
func (c *Client) PlanPromote(ctx context.Context, node string) ([]string, error) {
	var plan promotePlan
	_, err := c.fetch(ctx, http.MethodPost, "promote/plan", nodeRequest{Node: node}, &plan)
	return plan.Changes, err
}
