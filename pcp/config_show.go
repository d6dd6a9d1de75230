package pcp

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// SharedConfig describes the shared configuration.
type SharedConfig struct {
	Revision uint64        `json:"revision"` // 0 if it was never changed
	Values   []SharedValue `json:"values"`
	// Document has all values in the syntax of ConfigChange.Document. Only the Unix socket returns it.
	Document *string `json:"document,omitempty"`
	// Behind names the members that, or whose servers, are not known to have applied this revision.
	Behind []string `json:"behind,omitempty"`
	// Errors has the error of each member that cannot apply it, and therefore admits no client.
	Errors map[string]string `json:"errors,omitempty"`
}

// SharedValue is one key of the shared configuration. Its lists name members.
type SharedValue struct {
	Key string `json:"key"`
	// Value is "(hidden)" if it may contain a secret and the request has not come through the Unix socket.
	Value string `json:"value"`
	// Overrides maps each member that has its own value, which the shared value overrides, to the file with that
	// value. The file is the path of auth.hba_file for the client rules, and "pgproxy.yaml" otherwise.
	Overrides    map[string]string `json:"overrides,omitempty"`
	NeedsRestart []string          `json:"needs_restart,omitempty"`
	Rejected     []string          `json:"rejected,omitempty"`     // the agent has undone the value
	OnForSlots   []string          `json:"on_for_slots,omitempty"` // the agent keeps the setting on, to copy logical slots
}

// Notes describes where the value is not in effect, and what it overrides.
func (v SharedValue) Notes() (notes []string) {
	if len(v.Rejected) > 0 {
		notes = append(notes, "rejected and undone on "+strings.Join(v.Rejected, ", ")+" (see pgproxy status)")
	}
	if len(v.NeedsRestart) > 0 {
		notes = append(notes, "waits for pgproxy restart --pending on "+strings.Join(v.NeedsRestart, ", "))
	}
	if len(v.OnForSlots) > 0 {
		notes = append(notes, "stays on for logical slots on "+strings.Join(v.OnForSlots, ", ")+" (see pgproxy slots)")
	}
	files := make(map[string][]string)
	for _, member := range slices.Sorted(maps.Keys(v.Overrides)) {
		files[v.Overrides[member]] = append(files[v.Overrides[member]], member)
	}
	for _, file := range slices.Sorted(maps.Keys(files)) {
		notes = append(notes, "overrides "+file+" on "+strings.Join(files[file], ", "))
	}
	return notes
}

// Notes describes the hosts on which the revision is not in effect.
func (c SharedConfig) Notes() (notes []string) {
	if len(c.Behind) > 0 {
		notes = append(notes, "not yet applied on "+strings.Join(c.Behind, ", ")+", which needs no further command")
	}
	for _, member := range slices.Sorted(maps.Keys(c.Errors)) {
		notes = append(notes, member+" cannot apply it, and admits no client: "+c.Errors[member])
	}
	return notes
}

// harmlessSetting matches the values of PostgreSQL settings that cannot be a secret.
var harmlessSetting = regexp.MustCompile(`^(-?[\d.]{1,7} ?[a-zA-Z]{0,3}|on|off|true|false|)$`)

// sharedConfig describes doc, which may be nil. Unless complete is true, it hides the values that may be secret.
func (d *Deps) sharedConfig(ctx context.Context, doc *cluster.Shared, complete bool) SharedConfig {
	revision, values := doc.Current()
	c := SharedConfig{Revision: revision, Values: []SharedValue{}, Errors: make(map[string]string)}
	if complete {
		c.Document = new(d.Shared.Text(values))
	}
	reports, _ := d.reports(ctx) // without them, all members count as behind
	hosts, _ := d.describeHosts(ctx)
	state := d.Cluster.State()
	for _, m := range d.Watchdog().Members {
		r := reports[m.Name]
		switch hasServer := d.Managed && r.Local != nil && !state.Passive(r.Local.Backend); {
		case r.Closed:
			c.Errors[m.Name] = cmp.Or(hosts[m.Name].SharedError, "see its log")
		case m.State != stateNotMember && (r.Shared < revision || hasServer && r.Local.Shared.Revision < revision):
			c.Behind = append(c.Behind, m.Name)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v := SharedValue{Key: key, Value: values[key], Overrides: make(map[string]string)}
		name, isSetting := strings.CutPrefix(key, cluster.PostgresPrefix)
		if !complete && (isSetting && !harmlessSetting.MatchString(v.Value) || key == "on_event") {
			v.Value = "(hidden)"
		}
		for _, member := range slices.Sorted(maps.Keys(reports)) {
			v.addHost(member, name, hosts[member], reports[member])
		}
		if d.Managed && (name == "hot_standby_feedback" || name == "sync_replication_slots") && !pgconf.IsOn(values[key]) {
			v.OnForSlots = membersCopyingSlots(state)
		}
		c.Values = append(c.Values, v)
	}
	return c
}

// membersCopyingSlots returns the members whose standbys must copy the protected slots of the primary.
func membersCopyingSlots(state *cluster.State) (members []string) {
	for _, b := range state.Backends {
		if state.Logical.Protects() && b.Agent != "" && state.UpStandby(b.Name) != nil && b.Preference.Promotable() {
			members = append(members, b.Agent)
		}
	}
	return members
}

// addHost adds what a member knows about the value. name is the key without cluster.PostgresPrefix.
func (v *SharedValue) addHost(member, name string, h cluster.HostConfiguration, r cluster.Reported) {
	switch {
	case v.Key == cluster.ClientRules && h.RulesFile != "":
		v.Overrides[member] = h.RulesFile
	case slices.Contains(h.Overridden, v.Key):
		v.Overrides[member] = "pgproxy.yaml"
	case slices.Contains(rejectedKeys(cluster.Reports{member: r}), v.Key):
		v.Rejected = append(v.Rejected, member)
	case h.Server != nil && name != v.Key && slices.Contains(h.Server.Pending, name):
		v.NeedsRestart = append(v.NeedsRestart, member)
	}
}

// showConfig responds with the shared configuration.
func (s *Server) showConfig(ctx context.Context, r *request) error {
	if s.deps.Shared == nil {
		return errNoShared
	}
	return r.out.value(s.deps.sharedConfig(ctx, s.deps.Shared.Current(), r.onSocket()))
}

// errNoShared is the error of a Server without Deps.Shared.
var errNoShared = errors.New("this member has no shared configuration")

// SharedConfig returns the shared configuration.
func (c *Client) SharedConfig(ctx context.Context) (shared SharedConfig, err error) {
	return shared, c.get(ctx, "config/shared", &shared)
}
