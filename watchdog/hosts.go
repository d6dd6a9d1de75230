package watchdog

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxCallers limits directory.callers.
const maxCallers = 64

// directory holds the sources from which this member knows the other members and their addresses. An earlier
// field takes precedence over a later one.
type directory struct {
	sync.Mutex
	file Config
	// callers has the address that each member gave in its last hello call. That is how a member announces a
	// new address while the leader cannot reach it.
	callers map[string]string
	hosts   []cluster.Host // see cluster.State.Hosts
}

// members returns the members of the file and the published hosts, except for those that were removed.
func (d *directory) members(self string) []Member {
	all := slices.Clone(d.file.Members)
	for _, h := range d.hosts {
		switch {
		case h.Removed:
			all = slices.DeleteFunc(all, func(m Member) bool { return m.Name == h.Name && m.Name != self })
		case d.file.member(h.Name) == nil && !d.file.standalone():
			m := Member{Name: h.Name, Address: h.Address, Witness: h.Witness, OtherAddresses: AddressList(h.OtherAddresses)}
			if address, called := d.callers[h.Name]; called && !slices.Contains(m.Addresses(), address) {
				m.Address = address
			}
			all = append(all, m)
		}
	}
	return all
}

// updateDirectory applies change to the directory and puts the result into effect.
func (w *Watchdog) updateDirectory(change func(*directory)) {
	d := &w.directory
	d.Lock()
	defer d.Unlock()
	change(d)
	next := d.file
	next.Members = d.members(w.deps.Name)
	old := w.current.Swap(&next)
	if old == nil || !slices.Equal(old.Members, next.Members) {
		w.links.configure(next.Members)
	}
}

// Configure applies the members and the bootstrap setting of a reloaded configuration. The voters change only
// with Add and Remove.
func (w *Watchdog) Configure(next *Config) {
	w.updateDirectory(func(d *directory) { d.file = *d.file.AfterReload(next, w.deps.Name) })
}

// bootstrapsAlone reports whether this member's file lets it create a cluster without asking any other member.
func (w *Watchdog) bootstrapsAlone() bool {
	w.directory.Lock()
	defer w.directory.Unlock()
	return w.directory.file.Bootstrap && len(w.directory.file.Members) == 1
}

// config returns the configuration with the current members, including the published hosts.
func (w *Watchdog) config() *Config { return w.current.Load() }

// loadHosts reads the published hosts from data_dir. A restarted member needs them to find the others, but
// applies its Raft log only once it has a leader. The state is also kept for LastKnownState.
func (w *Watchdog) loadHosts(n *node) {
	if state, _, err := n.finalState(); err == nil { // Raft itself reports damaged files
		w.useHosts(&state)
		w.stored.Store(&state)
		w.changed.Notify()
	}
}

// useHosts copies the published hosts into the directory. A member that has left its cluster for another one has
// an empty state, and keeps the hosts that it knows.
func (w *Watchdog) useHosts(s *cluster.State) {
	if s.PublishesHosts() {
		w.updateDirectory(func(d *directory) { d.hosts = s.Hosts })
	}
}

// followHosts keeps the directory up to date with the cluster state until ctx ends.
func (w *Watchdog) followHosts(ctx context.Context) {
	for ready := w.Ready(); ; {
		changed := w.Changed()
		// A new member may reach the leader only at a published address, so it cannot wait until it is ready. A
		// restarted member skips the states that precede the one from loadHosts.
		if state, stored := w.State(), w.stored.Load(); ready == nil || stored == nil || state.Epoch > stored.Epoch {
			w.useHosts(state)
		}
		select {
		case <-ctx.Done():
			return
		case <-ready:
			ready = nil
		case <-changed:
		}
	}
}

// noteCaller records the address in a hello call. It ignores a sender outside the cluster, such as a host that
// was replaced, unless this member is still looking for its cluster.
func (w *Watchdog) noteCaller(member string, q helloRequest) {
	n := w.node.Load()
	if nameOf(q.ID) != member || checkMember(member, q.Address) != nil || len(n.servers()) > 0 && n.server(q.ID) == nil {
		return
	}
	w.updateDirectory(func(d *directory) {
		if len(d.callers) >= maxCallers {
			clear(d.callers) // the current members call again within a second
		}
		d.callers[member] = q.Address
	})
}

// contacts returns the other members that a hello call may reach: those of config, and those that only the Raft
// configuration has. A member without a cluster also tries the members that have called it.
func (w *Watchdog) contacts() map[string]string {
	all := map[string]string{}
	servers := w.node.Load().servers()
	for _, s := range servers {
		_, all[nameOf(s.ID)] = splitAddress(s.Address)
	}
	if len(servers) == 0 {
		w.directory.Lock()
		maps.Copy(all, w.directory.callers)
		w.directory.Unlock()
	}
	for _, m := range w.config().Members {
		if _, known := all[m.Name]; !known { // dialAny tries the configured addresses in any case
			all[m.Name] = m.Address
		}
	}
	delete(all, w.deps.Name)
	return all
}

// Addresses returns each host:port that this member listens on or may connect to. It can contain duplicates.
func (w *Watchdog) Addresses() []string {
	if w.cfg.standalone() {
		return nil
	}
	cfg, all := w.config(), []string{listenAddress(w.cfg.Listen)}
	for _, m := range cfg.Members {
		all = append(all, m.Addresses()...)
	}
	if w.node.Load() != nil {
		for name, address := range w.contacts() {
			if cfg.member(name) == nil {
				all = append(all, address)
			}
		}
	}
	return all
}

// Others returns the sorted names of the other members of the cluster, with or without a vote.
func (w *Watchdog) Others() []string {
	if n := w.node.Load(); n != nil {
		return n.others()
	}
	return nil
}

// ownAddress returns the current Raft address of this member.
func (w *Watchdog) ownAddress(n *node) raft.ServerAddress {
	if m := w.config().member(w.deps.Name); m != nil {
		return serverAddress(n.id, m.Address)
	}
	return n.address
}

// advertisingTransport puts this member's current address into its Raft requests. Raft itself keeps the address
// that it was started with, and the followers would send their calls there.
type advertisingTransport struct {
	candidateTransport
	id      raft.ServerID
	address func() raft.ServerAddress
}

// EncodePeer implements raft.Transport.
func (t advertisingTransport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	if id == t.id {
		address = t.address()
	}
	return t.candidateTransport.EncodePeer(id, address)
}
