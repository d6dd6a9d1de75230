package watchdog

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// Config is the `watchdog` section of the configuration. If Listen and Members are empty, the member is
// standalone: it is its own leader and opens no port.
type Config struct {
	Listen string `yaml:"listen"` // host:port on which to accept the other members
	// SecretFile holds the secret that all members share. The caller reads the file, not this package.
	SecretFile string   `yaml:"secret_file"`
	Members    []Member `yaml:"members"` // this member, and any number of the others
	// Bootstrap allows the members in Members to create a cluster if none of them has been in one. If it is
	// false, a member with an empty data_dir waits for an existing cluster (but see PermitNewCluster).
	Bootstrap bool `yaml:"bootstrap"`

	// Heartbeat is Raft's heartbeat timeout, from 50ms to 10s. A follower starts an election after one to
	// three timeouts without contact from the leader.
	Heartbeat time.Duration `yaml:"heartbeat"`
	// LeaderLease is how long a leader may go without contact with a majority before it steps down, from 20ms
	// to Heartbeat. Zero means Heartbeat.
	LeaderLease time.Duration `yaml:"leader_lease"`
	// Lease is the length of a routing lease, from 200ms to 60s. A member needs such a lease from the leader
	// to send to the primary or hold a virtual IP.
	Lease time.Duration `yaml:"lease"`

	// TwoHosts specifies what one of two members does when the other is silent. Empty means TwoHostsWait.
	TwoHosts string `yaml:"two_hosts"`
	Fence    Fence  `yaml:"fence"`
}

// These are the values of Config.TwoHosts.
const (
	TwoHostsWait             = string(takeover.Wait)
	TwoHostsPrimaryContinues = string(takeover.PrimaryContinues)
	TwoHostsFence            = string(takeover.Fence)
)

// Member is one entry of watchdog.members.
type Member struct {
	Name    string `yaml:"name"`
	Address string `yaml:"address"` // host:port that the other members connect to
	// Witness marks a member that only votes and probes. It has no clients and no local server, and never
	// holds a virtual IP.
	Witness bool `yaml:"witness"`
	// OtherAddresses are the member's addresses on further networks. They are not sent to other members, whose
	// release may not know them.
	OtherAddresses AddressList `yaml:"other_addresses" json:"-"`
}

// AddressList is a list of host:port addresses, separated by spaces. It is a string so that Member stays
// comparable. The configuration file has a YAML list.
type AddressList string

// Addresses returns all addresses of the member, beginning with Address.
func (m Member) Addresses() []string {
	return append([]string{m.Address}, strings.Fields(string(m.OtherAddresses))...)
}

// Default returns the default configuration. With these values, electing a new leader takes about 0.4 s
// (measured). LeaderLease defaults to Heartbeat, because a shorter timeout would make the leader on a busy
// host step down needlessly.
func Default() Config {
	return Config{
		Heartbeat: timing.DefaultHeartbeat, Lease: timing.DefaultLease, Bootstrap: true,
		TwoHosts: TwoHostsWait, Fence: Fence{Delay: 5 * time.Second, Timeout: time.Minute},
	}
}

// timers returns the durations that follow from this section.
func (c *Config) timers() timing.Timers {
	return timing.New(timing.Settings{Heartbeat: c.Heartbeat, LeaderLease: c.LeaderLease, Lease: c.Lease})
}

// standalone reports whether the configuration has neither a listen address nor members.
func (c *Config) standalone() bool { return c.Listen == "" && len(c.Members) == 0 }

// member returns the configured member with the given name, or nil.
func (c *Config) member(name string) *Member {
	for i := range c.Members {
		if c.Members[i].Name == name {
			return &c.Members[i]
		}
	}
	return nil
}

// AfterReload returns a copy of c with the members and the bootstrap setting of next. The member named self keeps
// its entry if next has none, and stays a witness or not, because those changes need a restart.
func (c *Config) AfterReload(next *Config, self string) *Config {
	now := *c
	now.Members, now.Bootstrap = slices.Clone(next.Members), next.Bootstrap
	switch was, is := c.member(self), now.member(self); {
	case was == nil:
	case is == nil:
		now.Members = slices.Clone(c.Members)
	default:
		is.Witness = was.Witness
	}
	return &now
}

// Validate checks the section for the member named self. It returns all errors, joined.
func (c *Config) Validate(self string) error {
	var errs []error
	addError := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	for _, r := range c.timers().Ranges() {
		if !r.Holds() {
			addError("%s: %v is not between %v and %v", r.Key, r.Value, r.Min, r.Max)
		}
	}
	if c.standalone() {
		return errors.Join(errs...)
	}
	if c.Listen == "" {
		addError("listen: missing")
	}
	if c.member(self) == nil {
		addError("members: this member, %q, is not in the list", self)
	}
	names, addresses := map[string]bool{}, map[string]bool{}
	for i, m := range c.Members {
		duplicate := names[m.Name]
		names[m.Name] = true
		for _, address := range m.Addresses() {
			if err := checkMember(m.Name, address); err != nil {
				addError("members[%d]: %w", i, err)
			}
			duplicate, addresses[address] = duplicate || addresses[address], true
		}
		if duplicate {
			addError("members[%d]: duplicate name or address", i)
		}
	}
	return errors.Join(errs...)
}

// checkMember returns an error if a member's name or address is invalid.
func checkMember(name, address string) error {
	if err := checkName(name); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" || port == "" {
		return fmt.Errorf("address %q: want host:port", address)
	}
	return nil
}
