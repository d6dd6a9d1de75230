package simulation

import "time"

// network models the links between hosts. Each message travels independently and can be delayed, lost,
// reordered or duplicated.
type network struct {
	cut    [][]bool          // cut[from][to] is true while that direction is cut
	parted [][]time.Duration // when each link was last cut
	joined [][]time.Duration // when each link was last restored
}

func newNetwork(hosts int) network {
	n := network{cut: make([][]bool, hosts), parted: make([][]time.Duration, hosts), joined: make([][]time.Duration, hosts)}
	for i := range n.cut {
		n.cut[i], n.parted[i], n.joined[i] = make([]bool, hosts), make([]time.Duration, hosts), make([]time.Duration, hosts)
	}
	return n
}

// send delivers a message by calling f after a delay. The message can be lost or duplicated.
func (s *sim) send(from, to int, f func()) {
	if s.links != nil {
		s.links.send(from, to, f)
		return
	}
	s.carry(from, to, f)
	if s.net.reaches(from, to) && s.now < s.healed && s.chance(s.shape.double) {
		s.after(s.between(0, 4*time.Second), func() { s.arrive(from, to, f) })
	}
}

// carry is like send, but never duplicates the message.
func (s *sim) carry(from, to int, f func()) {
	if from == to {
		s.after(s.between(10*time.Microsecond, 100*time.Microsecond), f)
		return
	}
	if !s.net.reaches(from, to) || s.now < s.healed && s.chance(s.shape.loss) {
		return
	}
	delay := s.between(100*time.Microsecond, 2*time.Millisecond)
	if s.siteOf(from) != s.siteOf(to) {
		delay += siteDelay
	}
	if s.now < s.healed && s.chance(s.shape.late) {
		delay = s.between(0, 1500*time.Millisecond)
	}
	s.after(delay, func() { s.arrive(from, to, f) })
}

func (s *sim) arrive(from, to int, f func()) {
	if s.net.reaches(from, to) {
		f()
	}
}

func (n *network) reaches(from, to int) bool { return !n.cut[from][to] }

// cutLink cuts or restores one direction of a link.
func (s *sim) cutLink(from, to int, cut bool) {
	n := &s.net
	switch {
	case n.cut[from][to] && !cut:
		n.joined[from][to] = s.now
	case !n.cut[from][to] && cut:
		n.parted[from][to] = s.now
	}
	n.cut[from][to] = cut
}

// isolate cuts or restores all links of a host.
func (s *sim) isolate(host int, cut bool) {
	for i := range s.members {
		if i != host {
			s.cutLink(i, host, cut)
			s.cutLink(host, i, cut)
		}
	}
}

// alone reports whether every link of a host has been cut in at least one direction for d or longer.
func (s *sim) alone(host int, d time.Duration) bool {
	n := &s.net
	for i := range s.members {
		if i != host && !(n.cut[i][host] && s.now-n.parted[i][host] >= d) && !(n.cut[host][i] && s.now-n.parted[host][i] >= d) {
			return false
		}
	}
	return s.links.isolated(host)
}

// connected reports whether two hosts have been able to reach each other for at least d.
func (s *sim) connected(a, b int, d time.Duration) bool {
	n := &s.net
	return a == b || n.reaches(a, b) && n.reaches(b, a) && s.now-n.joined[a][b] >= d && s.now-n.joined[b][a] >= d
}
