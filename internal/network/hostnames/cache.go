// Package hostnames keeps the last known addresses of members and servers, so that connections to them do not
// depend on a name server. The addresses survive a restart in a file.
//
// Each lookup has a goroutine, which ends after LookupTimeout at the latest. Only Cache.Run writes the file.
package hostnames

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

const (
	// checkInterval is the time between two lookups of a name to which no connection is opened.
	checkInterval = 5 * time.Second
	// confirmAfter is how long after the first failed lookup another one must fail for a name to be unresolved.
	confirmAfter = 10 * time.Second
	// forgetAfter is how long the file keeps a name that this process does not look up.
	forgetAfter = time.Hour
)

// Cache has a Name for each host:port. It is safe for concurrent use. A nil Cache leaves all names to the dialer.
type Cache struct {
	// Lookup resolves a host name. Tests replace it before they use the Cache.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

	log   *slog.Logger
	names sync.Map // host:port to *Name
	file  string
	saved map[string][]netip.Addr // contents of file
}

// New returns a Cache without a file. It needs no call of Run.
func New(log *slog.Logger) *Cache { return &Cache{Lookup: lookupHost, log: log} }

// Open returns a Cache with the addresses in file. It logs a damaged file and continues without it.
func Open(file string, log *slog.Logger) *Cache {
	c := New(log)
	c.file = file
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &c.saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the last known addresses of host names; waiting for the name server", "file", file, "error", err)
		c.saved = nil
	}
	for address, answer := range c.saved {
		if n := c.Name(address); n != nil && len(answer) > 0 {
			n.mu.answer, n.mu.asked, n.mu.fromFile = answer, time.Now(), true
		}
	}
	return c
}

// Name returns the Name for host:port. It returns nil if the host is empty, an IP address or a socket directory.
func (c *Cache) Name(address string) *Name {
	to, err := pgaddr.Parse(address)
	if c == nil || err != nil || to.Network != "tcp" || to.Host == "" {
		return nil
	}
	if _, err := netip.ParseAddr(to.Host); err == nil {
		return nil
	}
	found, ok := c.names.Load(address)
	if !ok {
		found, _ = c.names.LoadOrStore(address, &Name{host: to.Host, port: to.Port, cache: c})
	}
	return found.(*Name)
}

// Dial opens a TCP connection to host:port with dial.
func (c *Cache) Dial(ctx context.Context, address string, peer Peer, dial DialFunc) (conn net.Conn, err error) {
	if n := c.Name(address); n != nil {
		conn, err = n.Dial(ctx, peer, dial)
	} else {
		conn, err = dial(ctx, "tcp", address)
	}
	return conn, exhaustion.Explain(err)
}

// Run keeps the names in the result of addresses and the file up to date, until ctx ends.
func (c *Cache) Run(ctx context.Context, addresses func() []string) {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for failed := false; ctx.Err() == nil; {
		c.refresh(ctx, addresses())
		err := c.save()
		if err != nil && !failed {
			c.log.Warn("cannot store the addresses of host names, so the next start needs the name server", "error", err)
		}
		failed = err != nil
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
}

// refresh looks up the names in addresses, and waits briefly for the answers.
func (c *Cache) refresh(ctx context.Context, addresses []string) {
	ctx, cancel := context.WithTimeout(ctx, LookupRepeat)
	defer cancel()
	for _, address := range addresses {
		if n := c.Name(address); n != nil {
			select {
			case <-n.lookUp().done:
			case <-ctx.Done():
			}
		}
	}
}

// save writes the file if an answer has changed.
func (c *Cache) save() error {
	all := map[string][]netip.Addr{}
	for address, name := range c.names.Range {
		if answer := name.(*Name).recentAnswer(); answer != nil {
			all[address.(string)] = answer
		}
	}
	if maps.EqualFunc(all, c.saved, slices.Equal) {
		return nil
	}
	data, err := json.Marshal(all)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(c.file), 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(c.file, data, 0o600); err != nil {
		return err
	}
	c.saved = all
	return nil
}

// Unresolved returns the host names in addresses that no longer resolve, each with the time of its first failure.
// It omits a name that has never resolved, which may belong to a network that this host is not on.
func (c *Cache) Unresolved(addresses []string) map[string]time.Time {
	all := map[string]time.Time{}
	for _, address := range addresses {
		if n := c.Name(address); n != nil {
			if since, unresolved := n.unresolved(); unresolved {
				all[n.host] = since
			}
		}
	}
	return all
}
