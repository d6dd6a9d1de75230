package readiness

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Server describes the place of a server in its cluster.
type Server struct {
	Name       string
	Others     int  // number of servers that may stream from this one
	OtherSlots int  // number of replication slots that are not pgproxy's
	Checksums  bool // data_checksums is on
	OnDRBD     bool // the server is never a standby
	// RewindOnly is true if a rebuild would wait for an operator, so that the server rejoins by itself only with a rewind.
	RewindOnly bool
	Hosts      []string          // the IP addresses or names at which other hosts connect to the server
	Shared     map[string]string // the PostgreSQL settings of the shared configuration
}

// Setting is a setting on which the cluster depends.
type Setting struct {
	Name    string
	Ample   string // the value that pgproxy init sets, which leaves room for more servers
	Restart bool   // a new value needs a restart

	// The server has a defect if its value is below least, unless effect is empty.
	least, effect string
	blocks        cluster.Ability
}

// Settings returns the settings that a server needs. wal_level comes before the settings that depend on it, so that
// the server can start after any number of the changes.
func Settings(s Server) []Setting {
	asStandby := func(effect string) string { return when(!s.OnDRBD, effect) }
	forStandbys := func(effect string) string { return when(!s.OnDRBD || s.Others > 0, effect) }
	senders, slots := s.Others+1, s.Others+s.OtherSlots
	all := []Setting{
		// The other hosts copy listen_addresses, so pgproxy init cannot name an address.
		{"listen_addresses", "*", true, "", "the other members could not connect", cluster.AllAbilities},
		{"wal_level", "replica", true, "replica", forStandbys("no standby can replicate from this server"), cluster.CanLead},
		{"hot_standby", "on", true, "on", asStandby("as a standby, this server cannot be queried and is never promoted"), cluster.CanLead | cluster.CanFollow},
		{"max_wal_senders", strconv.Itoa(max(10, senders+1)), true, strconv.Itoa(senders), forStandbys(
			fmt.Sprintf("as the primary, this server needs %d, one for each standby and one more for a base backup", senders)), cluster.CanLead},
		{"max_replication_slots", strconv.Itoa(max(10, slots+4)), true, strconv.Itoa(slots), forStandbys(
			fmt.Sprintf("this server needs %d, one for each other server plus %d for slots that are not pgproxy's", slots, s.OtherSlots)), cluster.CanLead},
		{"full_page_writes", "on", false, "on", forStandbys("no other server can be rewound from this one"), 0},
		{"password_encryption", "scram-sha-256", false, "", "", 0},
	}
	if !s.Checksums { // pg_rewind needs one of the two.
		all = append(all, Setting{"wal_log_hints", "on", true, "on", asStandby(
			"without data checksums, this server needs a rebuild instead of a rewind after a crash as the primary"), s.WithoutRewind()})
	}
	return all
}

// WithoutRewind returns the abilities that the server loses if it cannot be rewound.
func (s Server) WithoutRewind() cluster.Ability {
	if s.RewindOnly {
		return cluster.CanFollow
	}
	return 0
}

func when(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}

// IsAmple reports whether value is at least as good as Ample.
func (s Setting) IsAmple(value string) bool { return atLeast(value, s.Ample) }

// atLeast compares two values in the form in which PostgreSQL shows them.
func atLeast(value, least string) bool {
	if least, err := strconv.Atoi(least); err == nil {
		n, _ := strconv.Atoi(value) // PostgreSQL has validated the value.
		return n >= least
	}
	return value == least || least == "replica" && value == "logical"
}

// Values holds the values of a server's settings, by name.
type Values struct {
	Running map[string]string
	// Configured has the values that a restart would apply.
	Configured map[string]string
}

// CheckSettings compares both kinds of values with Settings.
func CheckSettings(s Server, v Values) (all []cluster.Defect) {
	for _, need := range Settings(s) {
		running, configured := v.Running[need.Name], v.Configured[need.Name]
		works := func(value string) bool { return need.effect == "" || atLeast(value, need.least) }
		if need.Name == "listen_addresses" { // The logins of the other hosts judge the running value.
			works = func(value string) bool { return keepsListening(running, value, s.Hosts) }
		}
		d := cluster.Defect{Blocks: need.blocks, Text: fmt.Sprintf("%s is %s: %s", need.Name, running, need.effect)}
		switch {
		case works(running) && works(configured):
			continue
		case works(running):
			d.Text = fmt.Sprintf("%s would be %q after a restart: %s", need.Name, configured, need.effect)
			d.Blocks, d.Advice = 0, s.Set(need.Name, running)
			if need.blocks == cluster.AllAbilities || need.blocks != 0 && s.Others > 0 {
				d.Blocks = cluster.CanStart
			}
		case !need.Restart:
			d.Advice = s.Set(need.Name, need.Ample)
		case works(configured):
			d.Advice = "run " + restartCommand
		default:
			d.Advice = s.Set(need.Name, need.Ample) + ", and then " + restartCommand
		}
		all = append(all, d)
	}
	return all
}

const readOnly = "default_transaction_read_only"

// CheckWritable finds a standby that would refuse writes after its promotion. On a primary, the setting is the problem
// writes_fail. The running value does not count, because the agent's session overrides it.
func CheckWritable(s Server, v Values, standby bool) []cluster.Defect {
	if !standby || v.Configured[readOnly] != "on" {
		return nil
	}
	return []cluster.Defect{{Blocks: cluster.CanLead, Text: readOnly + " is on: as the primary, this server would refuse writes", Advice: s.Set(readOnly, "off")}}
}

// CheckListenNames finds the host names in listen_addresses that are certainly unknown, and without which the server
// would stop listening at one of its Hosts.
func CheckListenNames(s Server, v Values, unknown func(name string) bool) []cluster.Defect {
	configured := v.Configured["listen_addresses"]
	var left, lost []string
	for _, entry := range List(configured) {
		if _, err := netip.ParseAddr(entry); err != nil && entry != "*" && entry != "localhost" && unknown(entry) {
			lost = append(lost, entry)
		} else {
			left = append(left, entry)
		}
	}
	if keepsListening(configured, strings.Join(left, ","), s.Hosts) {
		return nil
	}
	return []cluster.Defect{{
		Blocks: cluster.CanStart, Advice: "add that name to /etc/hosts on " + s.Name + ", or use an address in the setting",
		Text: fmt.Sprintf("%s in listen_addresses does not resolve: after a restart, the other members could not connect", lost[0]),
	}}
}

// keepsListening reports whether a server that changes listen_addresses still accepts connections at all hosts. It
// returns true if that depends on what a name resolves to.
func keepsListening(before, after string, hosts []string) bool {
	isLoopback := func(host string) bool {
		ip, err := netip.ParseAddr(host)
		return host == "localhost" || err == nil && ip.IsLoopback()
	}
	covers := func(entry, host string) bool {
		listened, entryErr := netip.ParseAddr(entry)
		ip, hostErr := netip.ParseAddr(host)
		switch {
		case entry == "" || entry == "*":
			return entry == "*"
		case entryErr == nil && listened.IsUnspecified():
			return hostErr != nil || listened.Is4() == ip.Is4()
		case entryErr == nil && hostErr == nil:
			return listened == ip
		}
		return isLoopback(entry) == isLoopback(host)
	}
	listens := func(list, host string) bool {
		return slices.ContainsFunc(List(list), func(entry string) bool { return covers(entry, host) })
	}
	return !slices.ContainsFunc(hosts, func(host string) bool { return listens(before, host) && !listens(after, host) })
}

// List splits the value of listen_addresses.
func List(value string) (entries []string) {
	for entry := range strings.SplitSeq(value, ",") {
		if entry = strings.Trim(entry, ` "`); entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries
}
