package member

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
)

// memberDialTimeout lets the test of a member's port lose its first packet.
const memberDialTimeout = 2 * time.Second

// ownDefects is this member's part of the agent's check of each minute. It finds what only pgproxy's running process
// and its open connections hide.
func (m *member) ownDefects(ctx context.Context) []cluster.Defect {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return m.main.names.Dial(ctx, address, hostnames.Member, new(net.Dialer).DialContext)
	}
	all := blockedMembers(ctx, m.cfg.Name, m.main.watchdog.Links, dial)
	if m.reloader != nil && m.fileError.Load() == nil { // A failed reload is a problem of its own.
		all = append(all, fileDefects(m.reloader.path, m.running())...)
	}
	return all
}

// fileDefects reads the configuration file at path and the files that it names, as the next start would.
func fileDefects(path string, running *activeConfig) (all []cluster.Defect) {
	f, err := ReadConfig(path)
	if err == nil && len(f.Faults) > 0 {
		err = f.Faults[0]
	}
	if err != nil {
		text := strings.Join(strings.Fields(err.Error()), " ")
		return []cluster.Defect{{
			Blocks: cluster.CanStart, Advice: "correct that file on " + running.Name,
			Text: "pgproxy would not start again: " + strings.ToValidUTF8(text[:min(len(text), maxErrorText)], ""),
		}}
	}
	// A role has one password, and the agent tests the one that is in use.
	now := digestPasswords(running.Config)
	for _, file := range slices.Sorted(maps.Keys(now)) {
		if loaded, known := running.passwords[file]; known && loaded != now[file] {
			all = append(all, cluster.Defect{
				Blocks: cluster.CanStart, Text: file + " has another password than pgproxy is using",
				Advice: fmt.Sprintf("restore that file on %s, or give the role the new password and reload pgproxy", running.Name),
			})
		}
	}
	return all
}

// digestPasswords hashes the passwords of pgproxy's roles, by the path of their file. It skips unreadable files.
func digestPasswords(c *configs.Config) map[string][sha256.Size]byte {
	files, digests := []string{c.Monitor.PasswordFile}, map[string][sha256.Size]byte{}
	if c.Agent != nil {
		files = append(files, c.Agent.Replication.PasswordFile)
	}
	for _, file := range files {
		if password, err := secretfile.Read(file); err == nil {
			digests[file] = sha256.Sum256([]byte(password))
		}
	}
	return digests
}

// blockedMembers finds the members that respond on open connections, but accept no new one at any address. An
// election needs new connections. The problems member_lost and link_down cover the links that are down.
func blockedMembers(ctx context.Context, self string, links func() []cluster.MemberLink, dial func(context.Context, string) (net.Conn, error)) (all []cluster.Defect) {
	tried := slices.DeleteFunc(links(), func(l cluster.MemberLink) bool { return l.State != cluster.LinkUp })
	errs := make([]error, len(tried))
	dialing, cancel := context.WithTimeout(ctx, memberDialTimeout)
	defer cancel()
	var dials sync.WaitGroup
	for i, l := range tried {
		dials.Go(func() {
			conn, err := dial(dialing, l.Address)
			if errs[i] = err; err == nil {
				conn.Close()
			}
		})
	}
	dials.Wait()
	blocked, after := map[string]int{}, links() // blocked has an index of tried for each member.
	for i, l := range tried {
		if errs[i] != nil && slices.Contains(after, l) && ctx.Err() == nil { // The member has not stopped meanwhile.
			blocked[l.To] = i
		}
	}
	for i, l := range tried {
		if errs[i] == nil {
			delete(blocked, l.To)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(blocked)) {
		i, advice := blocked[name], fmt.Sprintf("let new connections from %s to %s pass the firewall", self, name)
		if exhaustion.NoPorts(errs[i]) {
			advice = exhaustion.PortsAdvice(self)
		}
		all = append(all, cluster.Defect{
			Blocks: cluster.CanStart, Member: name, Advice: advice,
			Text: fmt.Sprintf("pgproxy cannot open a new connection to the member %s (%s), which its restart or an election would need", name, tried[i].Address),
		})
	}
	return all
}
