package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
)

func TestUpgradeNotes(t *testing.T) {
	const all = "--lose-unlogged --lose-slots reconnect hot_standby_feedback"
	topics := regexp.MustCompile(strings.ReplaceAll(all, " ", "|"))
	fresh := &configs.Config{DataDir: t.TempDir(), Failover: failover.Config{Mode: failover.ModeManaged}, Agent: new(agent.Config)}
	if notes := upgradeNotes(fresh, nil); notes != nil {
		t.Errorf("a new host gets the notes %q, want none", notes)
	}
	used := writeFiles(t, map[string]string{"raft.db": ""})
	for name, tt := range map[string]struct {
		mode    failover.Mode
		slots   cluster.SlotMode
		running *pcp.Running
		want    string
	}{
		"no member runs":             {failover.ModeManaged, "", nil, all},
		"a member of 1.5.0 runs":     {failover.ModeManaged, "", &pcp.Running{}, all},
		"another member has 1.5.0":   {failover.ModeManaged, "", &pcp.Running{Format: cluster.Release150}, all},
		"all members have 1.6.0":     {failover.ModeManaged, "", &pcp.Running{Format: cluster.Release160}, ""},
		"logical_slots is flagged":   {failover.ModeManaged, cluster.SlotsFlagged, nil, "--lose-unlogged --lose-slots"},
		"logical_slots is off":       {failover.ModeManaged, cluster.SlotsOff, nil, "--lose-unlogged"},
		"pgproxy promotes no server": {failover.ModeExternal, "", nil, ""},
	} {
		c := &configs.Config{DataDir: used, Failover: failover.Config{Mode: tt.mode, LogicalSlots: tt.slots}, Agent: new(agent.Config)}
		notes := strings.Join(upgradeNotes(c, tt.running), "\n")
		if got := strings.Join(topics.FindAllString(notes, -1), " "); got != tt.want {
			t.Errorf("%s: the notes name %q, want %q:\n%s", name, got, tt.want, notes)
		}
	}
}

func TestUpgradeNotesOnCommits(t *testing.T) {
	topics := regexp.MustCompile(`synchronous=off|round trip|suffix|synchronous_site=other`)
	used := writeFiles(t, map[string]string{"raft.db": ""})
	for name, tt := range map[string]struct {
		change func(*configs.Config)
		want   string
	}{
		"the defaults":          {func(*configs.Config) {}, "synchronous=off, round trip, suffix"},
		"sites":                 {func(c *configs.Config) { c.Site = "east" }, "synchronous=off, round trip, suffix, synchronous_site=other"},
		"another site confirms": {func(c *configs.Config) { c.Site, c.Failover.SynchronousSite = "east", failover.SiteOther }, "synchronous=off, round trip, suffix"},
		"the key is off":        {func(c *configs.Config) { c.Failover.Synchronous = failover.SynchronousOff }, ""},
		"only a pooler":         {func(c *configs.Config) { c.Agent = nil }, ""},
	} {
		c := &configs.Config{DataDir: used, Failover: failover.Default(), Agent: new(agent.Config)}
		tt.change(c)
		notes := strings.Join(upgradeNotes(c, &pcp.Running{}), "\n")
		if got := strings.Join(topics.FindAllString(notes, -1), ", "); got != tt.want {
			t.Errorf("%s: the notes name %q, want %q:\n%s", name, got, tt.want, notes)
		}
	}
}

func TestUpgradeNotesOnReads(t *testing.T) {
	const pooler = "backends: [{name: h1, address: '10.77.0.11:5432'}]\n"
	const other = "clusters: [{name: b, backends: [{name: b1, address: '10.77.1.11:5432'}]}]\n"
	topics := regexp.MustCompile(`all backends are standbys|far from the primary`)
	used := writeFiles(t, map[string]string{"raft.db": ""})
	for file, want := range map[string]string{
		pooler:                  "all backends are standbys",
		pooler + "site: east\n": "all backends are standbys, far from the primary",
		other:                   "all backends are standbys",
		pooler + "balance: {consistency: cluster}\n":      "",
		pooler + "balance: {mode: off}\n":                 "",
		pooler + other + "balance: {consistency: user}\n": "",
	} {
		c := configs.Parse("pgproxy.yaml", []byte(file)).Config
		c.DataDir = used
		notes := strings.Join(upgradeNotes(c, &pcp.Running{}), "\n")
		if got := strings.Join(topics.FindAllString(notes, -1), ", "); got != want {
			t.Errorf("for %q, the notes name %q, want %q:\n%s", file, got, want, notes)
		}
	}
}

func TestUpgradeNotesOnNetworks(t *testing.T) {
	for name, tt := range map[string]struct {
		files   map[string]string
		running *pcp.Running
		want    bool
	}{
		"a stopped pooler of 1.5.0":  {map[string]string{"raft.db": ""}, nil, true},
		"a running one":              {map[string]string{"raft.db": ""}, &pcp.Running{}, true},
		"the member has its own":     {map[string]string{"raft.db": ""}, &pcp.Running{Format: cluster.Release150}, false},
		"a stopped pooler of 1.6.0":  {map[string]string{"raft.db": "", "own_networks": ""}, nil, false},
		"pgproxy has never run here": {nil, nil, false},
	} {
		notes := strings.Join(upgradeNotes(&configs.Config{DataDir: writeFiles(t, tt.files)}, tt.running), "\n")
		if strings.Contains(notes, "config set 'auth.networks=") != tt.want {
			t.Errorf("%s: got %q, want the command that narrows the access: %t", name, notes, tt.want)
		}
	}
}
