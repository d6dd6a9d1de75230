package watchdog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

const (
	membershipInterval = 5 * time.Second // how often the leader looks when nothing asked for it
	discoverTimeout    = time.Second
	discoverInterval   = 250 * time.Millisecond // how often an empty member asks the others
	warnDelay          = 3 * time.Second        // for this long it does not say why it waits
	warnInterval       = 30 * time.Second       // how often it says so then
)

// memberInfo is what a member tells the others about itself. Empty members tell it too.
type memberInfo struct {
	ID      string             `json:"id"`
	Cluster string             `json:"cluster,omitempty"` // that it belongs to
	Empty   bool               `json:"empty,omitempty"`   // it has never been part of one
	Members string             `json:"members"`           // of its file, in one line
	Leader  raft.ServerAddress `json:"leader,omitempty"`

	// Of the State in force there. Members of older programs do not say so.
	Epoch    uint64 `json:"epoch,omitempty"`
	Primary  string `json:"primary,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"`
}

// joinRequest asks the leader to take an incarnation as a member.
type joinRequest struct {
	ID      string `json:"id"`
	Address string `json:"address"` // host:port
}

func (w *Watchdog) info() (memberInfo, error) {
	n, s := w.node.Load(), w.State()
	h := memberInfo{
		ID: n.id, Empty: n.empty(), Members: w.cfg.memberList(), Leader: w.leaderAddress(),
		Epoch: s.Epoch, Primary: s.Primary, Timeline: s.Timeline,
	}
	if !h.Empty {
		h.Cluster = n.clusterID()
	}
	return h, nil
}

// list returns the members in one line, sorted, to compare two files by.
func (c *Config) memberList() string {
	var all []string
	for _, m := range c.Members {
		all = append(all, m.Name+"="+m.Address)
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// discoverMembers asks all other members of the file for their memberInfo and returns the
// answers.
func (w *Watchdog) discoverMembers(ctx context.Context, q helloRequest) map[string]memberInfo {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	type answer struct {
		name string
		memberInfo
		err error
	}
	answers := make(chan answer, len(w.cfg.Members))
	for _, m := range w.cfg.Members {
		if m.Name == w.deps.Name {
			answers <- answer{err: errors.New("itself")}
			continue
		}
		go func() { // ends with ctx
			a := answer{name: m.Name}
			a.err = w.caller.call(ctx, serverAddress(m.Name, m.Address), "hello", q, &a.memberInfo)
			answers <- a
		}()
	}
	out := map[string]memberInfo{}
	for range w.cfg.Members {
		if a := <-answers; a.err == nil && nameOf(a.ID) == a.name {
			out[a.name] = a.memberInfo
		}
	}
	return out
}

// watchMembers brings an empty member into a cluster, and later compares the file with
// what raft has.
func (w *Watchdog) watchMembers(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	n := w.node.Load()
	var lastText string
	var since, loggedAt time.Time // of the text
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		waiting := len(n.servers()) == 0
		var text string
		if waiting {
			text = w.joinCluster(ctx, n)
		} else {
			text = w.compareMembers(ctx, n)
		}
		now := time.Now()
		if text != lastText {
			lastText, since, loggedAt = text, now, time.Time{}
		}
		if text != "" && now.Sub(since) >= warnDelay && (loggedAt.IsZero() || waiting && now.Sub(loggedAt) > warnInterval) {
			w.log.Warn("watchdog: " + text)
			loggedAt = now
		}
		if waiting {
			t.Reset(discoverInterval)
		} else {
			t.Reset(membershipInterval)
		}
	}
}

// joinCluster makes one attempt to get an empty member into a cluster. If there is one it asks
// its leader. If all members of the file are empty a new one begins. It returns why the member
// still waits.
func (w *Watchdog) joinCluster(ctx context.Context, n *node) string {
	others := w.discoverMembers(ctx, helloRequest{})
	var absent []string // nil where there is a cluster
	defer func() { w.absentMembers.Store(&absent) }()
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if h := others[name]; h.Leader != "" {
			q := joinRequest{ID: n.id, Address: w.cfg.member(w.deps.Name).Address}
			joining, cancel := context.WithTimeout(ctx, discoverTimeout)
			err := w.caller.call(joining, h.Leader, "join", q, &struct{}{})
			cancel()
			if err != nil && !errors.Is(err, ErrNotLeader) {
				return fmt.Sprintf("waits to be taken in by %s: %v", nameOf(h.Leader), err)
			}
			return ""
		}
	}
	for _, m := range w.cfg.Members {
		h, answered := others[m.Name]
		switch {
		case m.Name == w.deps.Name:
		case !answered:
			absent = append(absent, m.Name)
		case !h.Empty:
			absent = nil
			return fmt.Sprintf("waits without a vote: %s has a cluster that nobody leads", m.Name)
		}
	}
	if len(absent) > 0 {
		return "waits without a vote for " + strings.Join(absent, " and ") + ": a new cluster begins when all members are there"
	}
	servers := []raft.Server{{ID: raft.ServerID(n.id), Address: n.address}}
	for _, m := range w.cfg.Members {
		h := others[m.Name]
		switch {
		case m.Name == w.deps.Name:
			continue
		case h.Members != w.cfg.memberList():
			return fmt.Sprintf("waits without a vote: the file of %s lists other members: %s", m.Name, h.Members)
		}
		servers = append(servers, raft.Server{ID: raft.ServerID(h.ID), Address: serverAddress(h.ID, m.Address)})
	}
	first := slices.MinFunc(w.cfg.Members, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	if first.Name != w.deps.Name {
		return ""
	}
	if !n.empty() {
		return "" // another has just begun one
	}
	w.log.Info("watchdog: a new cluster begins", "members", len(servers))
	if err := n.bootstrap(raft.Configuration{Servers: servers}); err != nil {
		w.fail(err)
	}
	return ""
}

// compareMembers returns how the file and raft's configuration differ. A member of the file
// that belongs to another cluster ends this one: both would lead the same backends.
func (w *Watchdog) compareMembers(ctx context.Context, n *node) string {
	if w.leaderAddress() == "" {
		for name, h := range w.discoverMembers(ctx, helloRequest{}) {
			if h.Leader != "" && h.Cluster == n.clusterID() && !strings.HasPrefix(string(h.Leader), n.id+"@") {
				return fmt.Sprintf("%s has a leader and this member has none: it was removed, or %s does not reach it", name, nameOf(h.Leader))
			}
		}
	}
	known := map[string]bool{}
	for _, s := range n.servers() {
		known[nameOf(s.ID)] = true
	}
	var missing, added []string
	for _, m := range w.cfg.Members {
		if !known[m.Name] {
			missing = append(missing, m.Name)
		}
		delete(known, m.Name)
	}
	for name := range known {
		added = append(added, name)
	}
	slices.Sort(added)
	var parts []string
	if len(missing) > 0 {
		parts = append(parts, w.refuseForeignClusters(ctx, n, missing)...)
		parts = append(parts, fmt.Sprintf("%s of the file is no member (pgproxy watchdog add)", strings.Join(missing, ", ")))
	}
	if len(added) > 0 {
		parts = append(parts, fmt.Sprintf("%s is a member and not in the file (pgproxy watchdog remove)", strings.Join(added, ", ")))
	}
	return strings.Join(parts, "; ")
}

// refuseForeignClusters ends this member when the file lists another one whose data is of
// another cluster: two clusters would both act on the same servers. A group that has a
// leader goes on, and the member that comes to it ends.
func (w *Watchdog) refuseForeignClusters(ctx context.Context, n *node, missing []string) (warnings []string) {
	others := w.discoverMembers(ctx, helloRequest{})
	for _, name := range missing {
		if h := others[name]; h.Cluster != "" && h.Cluster != n.clusterID() {
			if len(n.servers()) > 1 && w.leaderAddress() != "" {
				warnings = append(warnings, fmt.Sprintf("%s of the file belongs to another cluster: remove its data_dir and add it", name))
				continue
			}
			w.fail(fmt.Errorf("member %s of the file belongs to another cluster: stop all, keep data_dir of one member, remove it on the others, start them and add them", name))
		}
	}
	return warnings
}

// runMembership does what members asked for, and keeps addresses right, until ctx ends.
func (l *leadership) runMembership(ctx context.Context) {
	t := time.NewTicker(membershipInterval)
	defer t.Stop()
	for {
		if err := l.applyMembership(); err != nil && ctx.Err() == nil {
			l.w.log.Warn("watchdog: change members", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-l.membershipWake:
		}
	}
}

// applyMembership changes raft's configuration where members asked for it.
func (l *leadership) applyMembership() error {
	l.mu.Lock()
	joining := maps.Clone(l.mu.joining)
	clear(l.mu.joining)
	addresses := map[string]string{}
	for _, h := range l.mu.members {
		if h.address != "" { // else it has answered a probe and asked for no lease yet
			addresses[h.id] = h.address
		}
	}
	l.mu.Unlock()
	for _, q := range joining {
		if err := l.installVoter(q); err != nil {
			return err
		}
	}
	addresses[l.n.id] = ""
	if m := l.w.cfg.member(l.w.deps.Name); m != nil {
		addresses[l.n.id] = m.Address
	}
	for _, s := range l.n.servers() {
		_, now := splitAddress(s.Address)
		at, known := addresses[string(s.ID)]
		if known && s.Suffrage != raft.Voter { // an earlier leader began to take it in
			if err := l.installVoter(joinRequest{ID: string(s.ID), Address: at}); err != nil {
				return err
			}
			continue
		}
		if !known || at == now {
			continue
		}
		l.w.log.Info("watchdog: address of a member changed", "member", nameOf(s.ID), "address", at)
		if err := l.n.write(func() raft.Future { return l.n.raft.AddVoter(s.ID, serverAddress(string(s.ID), at), 0, writeTimeout) }); err != nil {
			return fmt.Errorf("change address of %s: %w", nameOf(s.ID), err)
		}
	}
	return nil
}

// join takes the request of an empty member whose earlier incarnation is known here.
// Any other member has to be added by an operator.
func (l *leadership) join(member string, q joinRequest) error {
	if nameOf(q.ID) != member {
		return fmt.Errorf("%s asks for %s", member, q.ID)
	}
	if err := checkMember(member, q.Address); err != nil {
		return err
	}
	if !slices.ContainsFunc(l.n.servers(), func(s raft.Server) bool { return nameOf(s.ID) == member }) {
		return fmt.Errorf("%s: %w: pgproxy watchdog add", member, ErrNotMember)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// Two hosts with one name: the one that works stays.
	h := l.mu.members[member]
	if member == l.w.deps.Name || h != nil && h.id != q.ID && time.Since(h.lastRequestAt) < 2*l.w.cfg.Lease {
		return fmt.Errorf("%s: a member of that name is alive", member)
	}
	l.mu.joining[member] = q
	wake(l.membershipWake)
	return nil
}

// replace makes an incarnation a voter in the place of all others of its name. It is added
// without a vote before they are removed, so that a leader that takes over in between finds it
// and can do all of it again.
func (l *leadership) installVoter(q joinRequest) error {
	id, address := raft.ServerID(q.ID), serverAddress(q.ID, q.Address)
	if s := l.n.server(q.ID); s != nil && s.Suffrage == raft.Voter && s.Address == address {
		return nil
	}
	member := nameOf(id)
	if err := l.changeConfiguration(func() raft.Future { return l.n.raft.AddNonvoter(id, address, 0, writeTimeout) }); err != nil {
		return fmt.Errorf("take in %s: %w", id, err)
	}
	for _, s := range l.n.servers() {
		if nameOf(s.ID) == member && s.ID != id {
			if err := l.changeConfiguration(func() raft.Future { return l.n.raft.RemoveServer(s.ID, 0, writeTimeout) }); err != nil {
				return fmt.Errorf("remove %s: %w", s.ID, err)
			}
		}
	}
	if err := l.changeConfiguration(func() raft.Future { return l.n.raft.AddVoter(id, address, 0, writeTimeout) }); err != nil {
		return fmt.Errorf("give %s a vote: %w", id, err)
	}
	l.w.reportsChanged.Notify() // there is one more to be heard
	l.w.log.Info("watchdog: member taken in", "member", member, "id", q.ID, "address", q.Address)
	return nil
}

// change writes a step of replace. ErrNotLeader: the next leader is to begin anew, whatever became of it.
func (l *leadership) changeConfiguration(begin func() raft.Future) error {
	err := l.n.write(begin)
	if errors.Is(err, raft.ErrLeadershipLost) || errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		return ErrNotLeader
	}
	return err
}

// Add makes the empty member that listens at that address one of the watchdog.
func (w *Watchdog) Add(ctx context.Context, name, address string, witness bool) error {
	if err := checkMember(name, address); err != nil {
		return err
	}
	q := Member{Name: name, Address: address, Witness: witness}
	_, err := callLeaderWithRetry(ctx, w, "add", q, func(ctx context.Context, l *leadership) (struct{}, error) {
		return struct{}{}, l.add(ctx, q)
	})
	return err
}

func (l *leadership) add(ctx context.Context, m Member) error {
	if err := checkMember(m.Name, m.Address); err != nil {
		return err
	}
	if l.w.cfg.standalone() {
		return errors.New("this member is alone: its file has no section watchdog")
	}
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var h memberInfo
	if err := l.w.caller.call(ctx, serverAddress(m.Name, m.Address), "hello", struct{}{}, &h); err != nil {
		return fmt.Errorf("add %s: %w", m.Name, err)
	}
	switch {
	case nameOf(h.ID) != m.Name:
		return fmt.Errorf("add %s: at %s is member %s", m.Name, m.Address, nameOf(h.ID))
	case l.n.server(h.ID) != nil && l.n.server(h.ID).Suffrage == raft.Voter:
		return fmt.Errorf("add %s: it is a member already", m.Name)
	case !h.Empty && (h.Cluster != l.n.clusterID() || l.n.server(h.ID) == nil):
		return fmt.Errorf("add %s: it has a data_dir of its own; stop it, remove that, start it and add it again", m.Name)
	}
	return l.installVoter(joinRequest{ID: h.ID, Address: m.Address})
}

// Remove takes a member out, whether it answers or not.
func (w *Watchdog) Remove(ctx context.Context, name string) error {
	q := Member{Name: name}
	_, err := callLeaderWithRetry(ctx, w, "remove", q, func(ctx context.Context, l *leadership) (struct{}, error) {
		return struct{}{}, l.remove(ctx, name)
	})
	return err
}

func (l *leadership) remove(_ context.Context, name string) error {
	var ids []raft.ServerID
	servers := l.n.servers()
	for _, s := range servers {
		if nameOf(s.ID) == name {
			ids = append(ids, s.ID)
		}
	}
	switch {
	case len(ids) == 0:
		return fmt.Errorf("remove %s: %w", name, ErrNotMember)
	case len(ids) == len(servers):
		return fmt.Errorf("remove %s: it is the only member", name)
	}
	for _, id := range ids {
		if err := l.n.write(func() raft.Future { return l.n.raft.RemoveServer(id, 0, writeTimeout) }); err != nil {
			return fmt.Errorf("remove %s: %w", id, err)
		}
	}
	l.mu.Lock()
	delete(l.mu.members, name)
	l.mu.Unlock()
	l.w.log.Info("watchdog: member removed", "member", name)
	l.w.reportsChanged.Notify()
	return nil
}
