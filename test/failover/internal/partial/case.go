package partial

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
)

// Mode is the replication mode of a case.
type Mode string

// These are the values of Mode.
const (
	Async Mode = "async" // failover.synchronous: off
	Sync  Mode = "sync"  // failover.synchronous: on
	Auto  Mode = "auto"  // the default, with which either standby confirms a commit
)

// Modes lists all modes.
var Modes = []Mode{Auto, Sync, Async}

// Case describes one round: one or two faults, the replication mode, and the hosts of the virtual IP and the
// leader.
type Case struct {
	Mode        Mode
	Faults      []Fault // in the order of injection
	VIP, Leader Role
}

// String returns the name that Parse accepts, such as sync/primary-pg_wal-full/vip=other/leader=primary.
func (c Case) String() string {
	return fmt.Sprintf("%s/vip=%s/leader=%s", c.unplaced(), c.VIP, c.Leader)
}

func (c Case) unplaced() string {
	var names []string
	for _, f := range c.Faults {
		names = append(names, f.String())
	}
	return string(c.Mode) + "/" + strings.Join(names, "+")
}

// placed returns c with randomly chosen hosts for the virtual IP and the leader. The choice depends only on
// the seed, the mode and the faults. If a fault affects a member, that member gets the virtual IP, because
// otherwise no client would use it. A limit on connections matters in an election, so a crash then strikes the leader's host.
func (c Case) placed(seed uint64) Case {
	hash := fnv.New64a()
	hash.Write([]byte(c.unplaced()))
	random := rand.New(rand.NewPCG(seed, hash.Sum64()))
	var holders []Role
	for _, f := range c.Faults {
		switch {
		case f.Host == Client:
			holders = append(holders, f.Peer)
		case f.Part == MembersPort:
			holders = append(holders, f.Host, f.Peer)
		case f.Kind == Link || f.touchesMember(f.Host):
			holders = append(holders, f.Host)
		}
	}
	if len(holders) == 0 {
		holders = Roles
	}
	c.VIP, c.Leader = holders[random.IntN(len(holders))], Roles[random.IntN(len(Roles))]
	if c.Faults[0].Part == Connections && len(c.Faults) > 1 {
		c.Leader = c.Faults[1].Host
	}
	return c
}

// product returns all cases with the given number of faults (1 or 2), in all replication modes. VIP and
// Leader are not set.
func product(faults int) []Case {
	var all []Case
	singles := Faults()
	for _, mode := range Modes {
		for i, a := range singles {
			if faults == 1 {
				all = append(all, Case{Mode: mode, Faults: []Fault{a}})
				continue
			}
			for _, b := range singles[i+1:] {
				if compatible(a, b) {
					all = append(all, Case{Mode: mode, Faults: []Fault{a, b}})
				}
			}
		}
	}
	return all
}

// Singles draws n different cases with one fault each. If there are fewer than n such cases, it returns all
// of them.
func Singles(seed uint64, n int) []Case { return draw(product(1), seed, n) }

// Pairs draws n different cases with two faults.
func Pairs(seed uint64, n int) []Case { return draw(product(2), seed, n) }

func draw(all []Case, seed uint64, n int) []Case {
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	all = all[:min(n, len(all))]
	for i := range all {
		all[i] = all[i].placed(seed)
	}
	return all
}

// Parse returns the cases that match [MODE/]FAULT[+FAULT][/vip=ROLE][/leader=ROLE]. A FAULT may contain the
// wildcards of path.Match. If MODE is omitted, all modes match. If vip or leader is omitted, the seed
// determines it.
func Parse(name string, seed uint64) ([]Case, error) {
	var mode Mode
	var patterns []string
	placement := map[string]Role{}
	for word := range strings.SplitSeq(name, "/") {
		key, role, assigns := strings.Cut(word, "=")
		switch {
		case slices.Contains(Modes, Mode(word)):
			mode = Mode(word)
		case assigns && (key == "vip" || key == "leader") && slices.Contains(Roles, Role(role)):
			placement[key] = Role(role)
		case !assigns && patterns == nil && strings.Count(word, "+") <= 1:
			patterns = strings.Split(word, "+")
		default:
			return nil, fmt.Errorf("read case %s: %q does not fit [MODE/]FAULT[+FAULT][/vip=ROLE][/leader=ROLE]", name, word)
		}
	}
	var found []Case
	for _, c := range slices.Concat(product(len(patterns)), harmlessCases()) {
		if mode != "" && mode != c.Mode || !c.matches(patterns) {
			continue
		}
		c = c.placed(seed)
		c.VIP, c.Leader = cmp.Or(placement["vip"], c.VIP), cmp.Or(placement["leader"], c.Leader)
		found = append(found, c)
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("read case %s: no case matches", name)
	}
	return found, nil
}

// matches reports whether each fault matches one of the patterns, in either order.
func (c Case) matches(patterns []string) bool {
	match := func(f Fault, pattern string) bool {
		ok, _ := path.Match(pattern, f.String()) // a malformed pattern matches nothing
		return ok
	}
	reversed := slices.Clone(patterns)
	slices.Reverse(reversed)
	return slices.EqualFunc(c.Faults, patterns, match) || slices.EqualFunc(c.Faults, reversed, match)
}
