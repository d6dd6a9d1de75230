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

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

const (
	membershipInterval = 5 * time.Second // time between periodic checks of the membership
	catchUpTimeout     = 8 * time.Second // how long Add waits for the new member to get its vote
	discoverTimeout    = time.Second
	discoverInterval   = 250 * time.Millisecond // time between attempts to join a cluster or to find the leader
	warnDelay          = 3 * time.Second        // how long a membership problem lasts before it is logged
	warnInterval       = 30 * time.Second       // time between warnings while waiting to join
)

// memberInfo is the response to the "hello" call. A member returns it even before it has joined a cluster.
type memberInfo struct {
	ID      string             `json:"id"`
	Cluster string             `json:"cluster,omitempty"` // ID of the member's cluster
	Empty   bool               `json:"empty,omitempty"`   // the member has never been part of a cluster
	Members string             `json:"members"`           // configured members, as formatted by memberList
	Leader  raft.ServerAddress `json:"leader,omitempty"`
	// Format is the highest format level that the member can read. Releases before 1.6.0 omit it.
	Format int `json:"format,omitempty"`

	// Epoch, Primary and Timeline come from the member's cluster state.
	Epoch    uint64 `json:"epoch,omitempty"`
	Primary  string `json:"primary,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"`

	Identity *takeover.Identity `json:"identity,omitempty"` // nil if Empty is true
	Boot     string             `json:"boot,omitempty"`     // random ID of the member's process
	TwoHosts takeover.Mode      `json:"two_hosts,omitempty"`
	Timers   takeover.Timers    `json:"timers,omitzero"`
	Health   takeover.Health    `json:"health,omitzero"`
	Starting bool               `json:"starting,omitempty"` // the member does not vote yet
	Rivals   []string           `json:"rivals,omitempty"`   // members of the other part of a split cluster

	IdleWitness bool          `json:"idle_witness,omitempty"` // the member is a witness without a lease
	Data        takeover.Data `json:"data,omitzero"`          // set only without a lease
}

// joinRequest asks the leader to accept a new Raft server ID for an existing member.
type joinRequest struct {
	ID      string `json:"id"`
	Address string `json:"address"` // host:port
}

func (w *Watchdog) info() (memberInfo, error) {
	n, s := w.node.Load(), w.State()
	h := memberInfo{
		ID: n.id, Empty: n.empty(), Members: w.config().memberList(), Leader: w.leaderAddress(), Format: cluster.Format,
		Epoch: s.Epoch, Primary: s.Primary, Timeline: s.Timeline,
	}
	if !h.Empty {
		id := w.identity(n)
		h.Cluster, h.Identity = id.Cluster, &id
	}
	h.Boot, h.TwoHosts, h.Timers, h.Health = w.bootID, w.cfg.twoHosts(), w.partnerTimers(), w.health()
	h.Starting, h.Rivals = !w.peers.mayVote(), valueOf(&w.peers.rivals)
	h.IdleWitness = w.deps.Witness && !time.Now().Before(w.LeaseEnd())
	if w.deps.ProbeAll != nil && !time.Now().Before(w.LeaseEnd()) {
		h.Data = w.lastKnown().Data()
	}
	if w.Split() != "" {
		h.Leader = "" // no member may join this cluster, or rely on it to postpone fencing
	}
	return h, nil
}

// memberList returns the configured members as one sorted line, so that two members can compare their
// configurations.
func (c *Config) memberList() string {
	var all []string
	for _, m := range c.Members {
		all = append(all, m.Name+"="+m.Address)
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// discoverMembers sends a "hello" call to all other known members. It returns the responses that arrive
// within discoverTimeout, by member name.
func (w *Watchdog) discoverMembers(ctx context.Context, q helloRequest) map[string]memberInfo {
	return w.greet(ctx, w.contacts(), q)
}

// greet is like discoverMembers for the given addresses, by member name.
func (w *Watchdog) greet(ctx context.Context, contacts map[string]string, q helloRequest) map[string]memberInfo {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	type answer struct {
		name string
		memberInfo
		err error
	}
	if own := w.config().member(w.deps.Name); own != nil {
		q.ID, q.Address = w.node.Load().id, own.Address
	}
	answers := make(chan answer, len(contacts))
	for name, address := range contacts {
		go func() { // the call returns when ctx ends
			a := answer{name: name}
			a.err = w.caller.call(ctx, serverAddress(name, address), "hello", q, &a.memberInfo)
			answers <- a
		}()
	}
	out := map[string]memberInfo{}
	for range contacts {
		if a := <-answers; a.err == nil && nameOf(a.ID) == a.name {
			out[a.name] = a.memberInfo
		}
	}
	return out
}

// watchMembers makes a member that started with an empty data_dir join or create a cluster. After that, it
// periodically compares the configured members with the Raft configuration and warns about differences.
func (w *Watchdog) watchMembers(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	n, began := w.node.Load(), time.Now()
	var lastText string
	var since, loggedAt time.Time // when lastText first appeared, and when it was last logged
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		if err := w.usePermission(n); err != nil {
			w.fail(err)
			return
		}
		waiting := len(n.servers()) == 0
		var text string
		if waiting {
			text = w.joinCluster(ctx, n, time.Since(began))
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

// joinCluster makes one attempt to bring this member, which has no Raft data yet, into a cluster. If another
// member knows a leader, it sends that leader a join request. If all configured members respond, list the
// same members and have never been in a cluster, the one whose name sorts first creates a new cluster. The
// result is the reason why this member is still waiting, or "" if there is nothing to report.
func (w *Watchdog) joinCluster(ctx context.Context, n *node, waited time.Duration) string {
	others := w.discoverMembers(ctx, helloRequest{})
	var absent []string // members that did not respond; nil if a cluster exists
	defer func() { w.absentMembers.Store(&absent) }()
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if h := others[name]; h.Leader != "" && descendsFrom(h, valueOf(&w.peers.successor)) {
			q := joinRequest{ID: n.id, Address: w.config().member(w.deps.Name).Address}
			joining, cancel := context.WithTimeout(ctx, discoverTimeout)
			err := w.caller.call(joining, h.Leader, "join", q, &struct{}{})
			cancel()
			if err != nil && !errors.Is(err, ErrNotLeader) {
				return fmt.Sprintf("waiting for leader %s to accept this member: %v", nameOf(h.Leader), err)
			}
			return ""
		}
	}
	cfg := w.config()
	if !cfg.Bootstrap {
		return "waiting to join: watchdog.bootstrap is false, so this member waits until the leader contacts it; a new host needs pgproxy join or pgproxy watchdog add, and a restored cluster needs pgproxy watchdog create"
	}
	if err := w.mayFoundAlone(others, waited); err != nil {
		return "waiting to join: " + err.Error()
	}
	for _, m := range cfg.Members {
		h, answered := others[m.Name]
		switch {
		case m.Name == w.deps.Name:
		case !answered:
			absent = append(absent, m.Name)
		case !h.Empty:
			absent = nil
			return fmt.Sprintf("waiting to join: %s belongs to a cluster that has no leader", m.Name)
		}
	}
	if len(absent) > 0 {
		return "waiting for " + strings.Join(absent, " and ") + ": a new cluster is created only when all members are reachable"
	}
	servers := []raft.Server{{ID: raft.ServerID(n.id), Address: w.ownAddress(n)}}
	for _, m := range cfg.Members {
		h := others[m.Name]
		switch {
		case m.Name == w.deps.Name:
			continue
		case h.Members != cfg.memberList():
			return fmt.Sprintf("cannot create a cluster: the configuration of %s lists different members: %s", m.Name, h.Members)
		}
		servers = append(servers, raft.Server{ID: raft.ServerID(h.ID), Address: serverAddress(h.ID, m.Address)})
	}
	first := slices.MinFunc(cfg.Members, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	if first.Name != w.deps.Name {
		return ""
	}
	if !n.empty() {
		return "" // another member has just created a cluster
	}
	w.log.Info("watchdog: creating a new cluster", "members", len(servers))
	if err := n.bootstrap(raft.Configuration{Servers: servers}); err != nil {
		w.fail(err)
	}
	return ""
}

// descendsFrom reports whether the sender of h belongs to the cluster with the given ID, or to one that has
// continued it. An empty ID matches every cluster.
func descendsFrom(h memberInfo, id string) bool {
	return id == "" || h.Cluster == id ||
		h.Identity != nil && slices.ContainsFunc(h.Identity.Takeovers, func(t cluster.Takeover) bool { return t.From == id })
}

// compareMembers returns a warning if the configured members differ from the Raft configuration, or if
// another member of this cluster has a leader while this member has none. Otherwise it returns "". It may
// stop this member if a configured member belongs to another cluster (see refuseForeignClusters).
func (w *Watchdog) compareMembers(ctx context.Context, n *node) string {
	if w.leaderAddress() == "" {
		for name, h := range w.discoverMembers(ctx, helloRequest{}) {
			if h.Leader != "" && h.Cluster == n.clusterID() && !strings.HasPrefix(string(h.Leader), n.id+"@") {
				return fmt.Sprintf("%s has a leader but this member has none: either this member was removed, or leader %s cannot reach it", name, nameOf(h.Leader))
			}
		}
	}
	known := map[string]bool{}
	for _, s := range n.servers() {
		known[nameOf(s.ID)] = true
	}
	var missing, added []string
	for _, m := range w.config().Members {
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
		parts = append(parts, fmt.Sprintf("in the configuration but not in the cluster: %s (use pgproxy watchdog add)", strings.Join(missing, ", ")))
	}
	if len(added) > 0 {
		parts = append(parts, fmt.Sprintf("in the cluster but not in the configuration: %s (use pgproxy watchdog remove)", strings.Join(added, ", ")))
	}
	if len(n.servers()) > 1 && w.bootstrapsAlone() {
		parts = append(parts, "the file lists only this member, which could create a second cluster if it lost its data_dir (set watchdog.bootstrap: false)")
	}
	return strings.Join(parts, "; ")
}

// refuseForeignClusters checks the members in missing, which are configured but not part of this cluster. If
// one of them belongs to another cluster, it stops this member, because two clusters must not manage the same
// servers. If this member's cluster has several members and a leader, the member keeps running and a warning
// is returned instead.
func (w *Watchdog) refuseForeignClusters(ctx context.Context, n *node, missing []string) (warnings []string) {
	others := w.discoverMembers(ctx, helloRequest{})
	for _, name := range missing {
		if h := others[name]; h.Cluster != "" && h.Cluster != n.clusterID() {
			if len(n.servers()) > 1 && w.leaderAddress() != "" {
				warnings = append(warnings, fmt.Sprintf("configured member %s belongs to another cluster: delete its data_dir, then add it", name))
				continue
			}
			w.fail(fmt.Errorf("configured member %s belongs to another cluster: stop all members, delete data_dir on all but one, start them, and add the emptied members with pgproxy watchdog add", name))
		}
	}
	return warnings
}

// runMembership processes join requests and address changes until ctx ends.
func (l *leadership) runMembership(ctx context.Context) {
	t := time.NewTicker(membershipInterval)
	defer t.Stop()
	for {
		if err := l.applyMembership(); err != nil && ctx.Err() == nil {
			l.w.log.Warn("watchdog: membership change failed", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-l.membershipWake:
		}
	}
}

// applyMembership updates the Raft configuration for pending join requests and for members whose address has
// changed.
func (l *leadership) applyMembership() error {
	l.changing.Lock()
	defer l.changing.Unlock()
	l.mu.Lock()
	joining := maps.Clone(l.mu.joining)
	clear(l.mu.joining)
	addresses := map[string]string{}
	for _, h := range l.mu.members {
		if h.address != "" { // the address is unknown until the member's first lease request
			addresses[h.id] = h.address
		}
	}
	l.mu.Unlock()
	for _, q := range joining {
		if err := l.installNonvoter(q); err != nil { // it gets its vote once it has caught up
			return err
		}
	}
	addresses[l.n.id] = ""
	if m := l.w.config().member(l.w.deps.Name); m != nil {
		addresses[l.n.id] = m.Address
	}
	for _, s := range l.n.servers() {
		_, now := splitAddress(s.Address)
		at, known := addresses[string(s.ID)]
		if known && s.Suffrage != raft.Voter {
			if !l.caughtUp(string(s.ID)) {
				continue
			}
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

// join queues the request of a known member that has restarted with an empty data_dir. A member with a new
// name must be added by an operator.
func (l *leadership) join(member string, q joinRequest) error {
	if nameOf(q.ID) != member {
		return fmt.Errorf("%s cannot join under another member's ID %s", member, q.ID)
	}
	if err := checkMember(member, q.Address); err != nil {
		return err
	}
	if !slices.ContainsFunc(l.n.servers(), func(s raft.Server) bool { return nameOf(s.ID) == member }) {
		return fmt.Errorf("%s: %w: pgproxy watchdog add", member, ErrNotMember)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// If two hosts use the same name, keep the one that is already an active member.
	h := l.mu.members[member]
	if member == l.w.deps.Name || h != nil && h.id != q.ID && time.Since(h.lastRequestAt) < l.w.timers.Replaceable() {
		return fmt.Errorf("%s: an active member already has that name", member)
	}
	l.mu.joining[member] = q
	wake(l.membershipWake)
	return nil
}

// installVoter makes a Raft server a voter and removes all other servers with the same member name. It adds
// the server as a nonvoter first, so that after a leader change the next leader finds it and can repeat the
// steps.
func (l *leadership) installVoter(q joinRequest) error {
	id, address := raft.ServerID(q.ID), serverAddress(q.ID, q.Address)
	if s := l.n.server(q.ID); s != nil && s.Suffrage == raft.Voter && s.Address == address {
		return nil
	}
	if err := l.installNonvoter(q); err != nil {
		return err
	}
	if err := l.changeConfiguration(func() raft.Future { return l.n.raft.AddVoter(id, address, 0, writeTimeout) }); err != nil {
		return fmt.Errorf("make %s a voter: %w", id, err)
	}
	l.w.reportsChanged.Notify() // the set of voters has changed
	l.w.log.Info("watchdog: member added as a voter", "member", nameOf(id), "id", q.ID, "address", q.Address)
	return nil
}

// installNonvoter adds a Raft server without a vote, and removes all other servers with the same member name.
func (l *leadership) installNonvoter(q joinRequest) error {
	id, address := raft.ServerID(q.ID), serverAddress(q.ID, q.Address)
	if err := l.changeConfiguration(func() raft.Future { return l.n.raft.AddNonvoter(id, address, 0, writeTimeout) }); err != nil {
		return fmt.Errorf("add %s as a nonvoter: %w", id, err)
	}
	for _, s := range l.n.servers() {
		if nameOf(s.ID) == nameOf(id) && s.ID != id {
			if err := l.changeConfiguration(func() raft.Future { return l.n.raft.RemoveServer(s.ID, 0, writeTimeout) }); err != nil {
				return fmt.Errorf("remove %s: %w", s.ID, err)
			}
		}
	}
	return nil
}

// caughtUp reports whether the Raft server with the given ID is connected, is not stopping, and has
// applied the current cluster state.
func (l *leadership) caughtUp(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.mu.members[nameOf(id)]
	return h != nil && h.id == id && h.bootID != l.mu.leftBoot && time.Since(h.lastRequestAt) < l.w.timers.Disconnected() && h.report.Epoch >= l.w.State().Epoch &&
		l.w.reliable(h)
}

// changeConfiguration makes one change to the Raft configuration while a voter is being added. It returns
// ErrNotLeader if the leadership was lost or is being transferred. The next leader must then add the voter
// again, whether or not this change was committed.
func (l *leadership) changeConfiguration(begin func() raft.Future) error {
	err := l.n.write(begin)
	if errors.Is(err, raft.ErrLeadershipLost) || errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		return ErrNotLeader
	}
	return err
}

var (
	errAlreadyMember = errors.New("that member already belongs to the cluster")
	errNotEmpty      = errors.New("its data_dir is not empty; stop it, delete its data_dir, start it and add it again")
)

// Add adds a member to the cluster and waits until it has caught up and got its vote. The member must be running
// at the given address with an empty data_dir.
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
		return errors.New("this member is standalone: its configuration has no watchdog section")
	}
	asking, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var h memberInfo
	if err := l.w.caller.call(asking, serverAddress(m.Name, m.Address), "hello", struct{}{}, &h); err != nil {
		return fmt.Errorf("add %s: %w; start pgproxy there, and give an address that the leader %s can reach", m.Name, err, l.w.deps.Name)
	}
	switch {
	case l.n.server(h.ID) != nil && l.n.server(h.ID).Suffrage == raft.Voter:
		return fmt.Errorf("cannot add %s: %w", m.Name, errAlreadyMember)
	case !h.Empty && (h.Cluster != l.n.clusterID() || l.n.server(h.ID) == nil):
		return fmt.Errorf("add %s: %w", m.Name, errNotEmpty)
	}
	if l.w.State().Host(m.Name).Removed {
		if err := l.recordHost(ctx, cluster.Host{Name: m.Name, Address: m.Address, Witness: m.Witness}); err != nil {
			return fmt.Errorf("add %s: %w", m.Name, err)
		}
	}
	if err := l.installNonvoter(joinRequest{ID: h.ID, Address: m.Address}); err != nil {
		return err
	}
	return l.awaitVote(ctx, h.ID)
}

// awaitVote waits until applyMembership has given a vote to the Raft server with the given ID.
func (l *leadership) awaitVote(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for {
		changed := l.w.reportsChanged.Next()
		l.changing.Lock() // Raft shows a change of its configuration before it is committed
		votes := l.n.votes(id)
		l.changing.Unlock()
		if votes {
			return nil
		}
		select {
		case <-changed:
		case <-l.done:
			return ErrNotLeader
		case <-ctx.Done():
			return fmt.Errorf("%s was added, but has not caught up yet; it will get its vote when it has, provided that it can connect to %s", nameOf(id), l.w.deps.Name)
		}
	}
}

// recordHost records in the cluster state that an operator has removed a host, or has added it again.
func (l *leadership) recordHost(ctx context.Context, h cluster.Host) error {
	data, err := cluster.EncodeCommand(cluster.Command{Kind: cluster.KindHost, At: time.Now(), Host: &h, Renew: !h.Removed})
	if err == nil {
		_, err = l.propose(ctx, proposeRequest{Command: data})
	}
	return err
}

// Remove removes a member from the cluster. The member does not have to be reachable. If the members publish
// their hosts, its backend is removed too, so that must not be the primary.
func (w *Watchdog) Remove(ctx context.Context, name string) error {
	q := Member{Name: name}
	_, err := callLeaderWithRetry(ctx, w, "remove", q, func(ctx context.Context, l *leadership) (struct{}, error) {
		return struct{}{}, l.remove(ctx, name)
	})
	return err
}

func (l *leadership) remove(ctx context.Context, name string) error {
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
	if !l.majorityWithout(ctx, name) {
		return fmt.Errorf("the members other than %s would have no majority; start the missing members, or remove those first; nothing was changed", name)
	}
	if name == l.w.deps.Name && l.w.deps.Witness && l.resign(ctx) {
		return ErrNotLeader // the caller repeats its request at the new leader
	}
	// This comes first, because a leader that has removed itself can record nothing.
	if l.w.State().PublishesHosts() {
		if err := l.recordHost(ctx, cluster.Host{Name: name, Removed: true}); err != nil {
			return fmt.Errorf("remove %s: %w", name, err)
		}
	}
	l.changing.Lock() // applyMembership could otherwise add the member again
	defer l.changing.Unlock()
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

// resign transfers the leadership, and reports whether that has worked. A leader that removes itself instead leaves the
// others without leases until their election timeouts have passed.
func (l *leadership) resign(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	if err := l.w.Transfer(ctx); err != nil {
		l.w.log.Warn("watchdog: leadership transfer failed", "err", err)
	}
	return !l.n.leads(l.term)
}

// majorityWithout reports whether a majority of the voters other than the named member responds, and can store
// the Raft log.
func (l *leadership) majorityWithout(ctx context.Context, name string) bool {
	contacts := l.w.contacts()
	delete(contacts, name)
	running := l.w.greet(ctx, contacts, helloRequest{})
	voters, responding := 0, 0
	for _, s := range l.n.servers() {
		if s.Suffrage != raft.Voter || nameOf(s.ID) == name {
			continue
		}
		voters++
		if id, h := string(s.ID), running[nameOf(s.ID)]; id == l.n.id || h.ID == id && !h.Health.DiskFailed {
			responding++
		}
	}
	return 2*responding > voters
}
