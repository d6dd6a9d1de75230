package founding

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A host is a simulated machine. Only process is lost in an interruption.
type host struct {
	address   string
	list      []string // the list in its command line
	side      bool     // its side of a partition
	server    Server
	dataSince int // time at which server last changed
	promise   Promise
	cluster   *simulatedCluster // the cluster in its configuration file
	finished  bool              // the command has succeeded
	process   *process
}

// A process is a run of pgproxy form. Each query, decision and write is a separate event, so its view can be stale.
type process struct {
	view    View
	began   int      // time at which the round began
	unread  []string // the hosts that the round has yet to query
	decided *Step
}

type simulatedCluster struct {
	primary string
	seats   map[string]*host // by address; a reinstalled host is another host
}

type world struct {
	*testing.T
	*rand.Rand
	seed      uint64
	now       int
	addresses []string
	witnesses []string
	hosts     map[string]*host
	log       []string
}

func (w *world) note(format string, args ...any) { w.log = append(w.log, fmt.Sprintf(format, args...)) }

func (w *world) fail(format string, args ...any) {
	w.Helper()
	w.Fatalf("seed %d: %s\n%s", w.seed, fmt.Sprintf(format, args...), strings.Join(w.log, "\n"))
}

func (w *world) anyHost() *host { return w.hosts[w.addresses[w.IntN(len(w.addresses))]] }

// fill gives the server of h data, or makes it a standby.
func (w *world) fill(h *host) {
	if slices.Contains(w.witnesses, h.address) || h.process != nil || h.cluster != nil {
		return
	}
	h.server, h.dataSince = Server{Data: "rows"}, w.now
	if source := w.anyHost(); source != h && w.IntN(3) == 0 {
		h.server.Standby, h.server.Source = true, source.address
	}
	w.note("%s gets %+v", h.address, h.server)
}

func (w *world) hasMajority(c *simulatedCluster, from *host) bool {
	votes := 0
	for address, h := range c.seats {
		if w.hosts[address] == h && h.side == from.side {
			votes++
		}
	}
	return c.seats[from.address] == from && 2*votes > len(c.seats)
}

// query returns what from finds at the address of to.
func (w *world) query(from, to *host) Sighting {
	switch c := to.cluster; {
	case from.side != to.side || c == nil && to.process == nil:
		return Sighting{}
	case c == nil && to.process.decided != nil && to.process.decided.Action != Record:
		return Sighting{} // init and join need the port.
	case c == nil:
		return Sighting{Kind: Candidate, Statement: to.process.view.Own}
	case !w.hasMajority(c, to) || len(c.seats) == 1 && !to.finished:
		return Sighting{Kind: Stranded}
	}
	s := Sighting{Kind: Member, Cluster: Cluster{Primary: to.cluster.primary}}
	for address, h := range to.cluster.seats {
		s.Cluster.Seats = append(s.Cluster.Seats, Seat{Name: address, Address: address, Lost: w.hosts[address] != h})
	}
	return s
}

// advance lets the command on h take one step, and starts it if necessary.
func (w *world) advance(h *host) {
	w.now++
	switch p := h.process; {
	case h.finished:
	case h.cluster != nil && h.cluster.seats[h.address] == h:
		h.finished, h.process, h.promise = true, nil, Promise{}
	case p == nil:
		own := Statement{Address: h.address, Name: h.address, Terms: strings.Join(h.list, " "), Server: h.server, Promise: h.promise}
		h.process = &process{view: View{Hosts: h.list, Witnesses: w.witnesses, Own: own}}
	case p.decided != nil:
		w.perform(h, *p.decided)
		p.decided, p.view.Seen = nil, nil
	case p.view.Seen == nil:
		p.began, p.view.Seen = w.now, map[string]Sighting{}
		p.unread = slices.DeleteFunc(slices.Clone(h.list), func(a string) bool { return a == h.address })
		w.Shuffle(len(p.unread), func(i, j int) { p.unread[i], p.unread[j] = p.unread[j], p.unread[i] })
	case len(p.unread) > 0:
		p.view.Seen[p.unread[0]], p.unread = w.query(h, w.hosts[p.unread[0]]), p.unread[1:]
	default:
		p.view.NewID, p.view.Joining = strconv.Itoa(w.now), h.cluster != nil
		if s := Next(p.view); s.Action == Wait || s.Action == Blocked {
			p.view.Seen = nil
		} else {
			p.decided = &s
		}
	}
}

func (w *world) perform(h *host, s Step) {
	w.note("%s with %v: %+v", h.address, h.list, s)
	switch p := h.process; s.Action {
	case Record:
		h.promise, p.view.Own.Promise = s.Promise, s.Promise
	case Found:
		w.checkFounding(h)
		if !h.server.Standby && h.server.Data == "" {
			h.server, h.dataSince = Server{Data: "the roles of init"}, w.now
		}
		switch h.process = nil; w.IntN(6) {
		case 0: // init is interrupted before it writes the configuration.
		case 1: // init fails.
			h.promise = Promise{}
		default:
			h.cluster = &simulatedCluster{primary: h.address, seats: map[string]*host{h.address: h}}
		}
	case Join:
		via := w.hosts[s.Via]
		switch c := via.cluster; {
		case w.query(h, via).Kind != Member || h.server.Data != "" && h.server.Source != c.primary: // join refuses.
			h.process = nil
		case h.cluster == nil:
			h.cluster = c
		case h.cluster == c:
			c.seats[h.address] = h
		}
	case Refuse, Wait, Blocked:
		h.process = nil
	}
}

// checkFounding checks the two promises of the package at the moment at which founder runs init.
func (w *world) checkFounding(founder *host) {
	for _, h := range w.hosts {
		if h.cluster != nil {
			w.fail("%s founds a cluster while %s belongs to one, want at most one cluster", founder.address, h.address)
		}
		hadData := h.server.Data != "" && h.dataSince < founder.process.began
		if h != founder && hadData && h.server.Source != founder.address && slices.Contains(founder.list, h.address) {
			w.fail("%s founds the cluster, want a refusal because of the data on %s", founder.address, h.address)
		}
	}
}

func (w *world) failOver(from *host) {
	c := from.cluster
	if c != nil && w.hasMajority(c, from) && w.hosts[c.primary] != c.seats[c.primary] && !slices.Contains(w.witnesses, from.address) {
		c.primary = from.address
	}
}

// disturb applies one drawn fault. With mixed, the lists differ but overlap, and no host is reinstalled.
func (w *world) disturb(mixed bool) {
	switch h := w.anyHost(); w.IntN(8) {
	case 0, 1, 2:
		w.note("%s is interrupted", h.address)
		if h.process = nil; mixed {
			w.drawList(h)
		}
	case 3:
		w.note("%s changes sides", h.address)
		h.side = !h.side
	case 4, 5:
		for _, h := range w.hosts {
			h.side = false
		}
	case 6:
		if !mixed {
			w.note("%s is reinstalled", h.address)
			h = &host{address: h.address, list: w.addresses}
			if w.hosts[h.address] = h; w.IntN(4) == 0 {
				w.fill(h)
			}
		}
	case 7:
		if w.failOver(h); w.IntN(4) == 0 {
			h.process = nil
			w.fill(h)
		}
	}
}

// drawList gives h a list that lacks the first or the last host.
func (w *world) drawList(h *host) {
	lists := [][]string{w.addresses[1:], w.addresses[:len(w.addresses)-1]}
	if h.list = lists[w.IntN(2)]; !slices.Contains(h.list, h.address) {
		w.drawList(h)
	}
}

// settle ends the faults, and runs the same command on all hosts. It returns the outcome, and fails if the hosts
// refuse without a reason.
func (w *world) settle() string {
	w.note("the faults end")
	for _, h := range w.hosts {
		h.side, h.process, h.list = false, nil, w.addresses
	}
	for range 400 {
		for _, address := range w.addresses {
			w.failOver(w.hosts[address])
			w.advance(w.hosts[address])
		}
	}
	var withData, outside, inside []*host
	for _, h := range w.hosts {
		if h.server.Data != "" {
			withData = append(withData, h)
		}
		if h.finished {
			inside = append(inside, h)
		} else {
			outside = append(outside, h)
		}
	}
	works := func(h *host) bool {
		c := h.cluster
		return w.hasMajority(c, h) && w.hosts[c.primary] == c.seats[c.primary]
	}
	begun := slices.ContainsFunc(outside, func(h *host) bool { return h.cluster != nil })
	switch {
	case len(outside) == 0:
		return "complete"
	case len(inside) == 0 && !begun && (len(withData) > 1 || len(withData) == 1 && withData[0].server.Standby):
		return "refused because of data"
	case len(inside) == 0 && begun || len(inside) > 0 && !slices.ContainsFunc(inside, works):
		return "the cluster needs an operator"
	case len(inside) > 0 && !slices.ContainsFunc(outside, func(h *host) bool { return h.server.Data == "" }):
		return "a host with data stays outside"
	}
	w.fail("%s has not joined, want a complete cluster", outside[0].address)
	return ""
}

// TestDrawnFoundings draws the order of all events, interruptions, reinstallations, data, partitions and different lists.
func TestDrawnFoundings(t *testing.T) {
	outcomes := map[string]int{}
	for seed := range uint64(3000) {
		w := &world{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), seed: seed, hosts: map[string]*host{}}
		w.addresses = []string{"a", "b", "c", "d", "e"}[:2+w.IntN(4)]
		mixed := len(w.addresses) > 2 && w.IntN(3) == 0
		for _, address := range w.addresses {
			if w.hosts[address] = (&host{address: address, list: w.addresses}); mixed {
				w.drawList(w.hosts[address])
			}
		}
		if w.IntN(3) == 0 {
			w.witnesses = []string{w.anyHost().address}
		}
		for range w.IntN(3) {
			w.fill(w.anyHost())
		}
		for calm := 2 + w.IntN(20); w.now < 600; {
			if w.IntN(calm) == 0 {
				w.disturb(mixed)
			}
			for h, n := w.anyHost(), 1+w.IntN(6); n > 0; n-- {
				w.advance(h)
			}
		}
		outcomes[w.settle()]++
	}
	if t.Log(outcomes); len(outcomes) != 4 {
		t.Errorf("the outcomes are %v, want all four", outcomes)
	}
}
