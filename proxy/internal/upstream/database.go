package upstream

import (
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/internal/consistency"
	"github.com/pgproxy/pgproxy/proxy/internal/listen"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// Database is what the sessions of one database share. It is safe for concurrent use.
type Database struct {
	Name      string // name on the servers
	Catalog   *catalog.Entry
	Stats     *stats.Database
	Snapshots Snapshots

	cluster  *Cluster
	nameHash uint32
	// writes caches the database's entry in cluster.writes, which may evict it. It is nil until it is needed.
	writes atomic.Pointer[consistency.TableWrites]
}

// Database returns the database with the given name, and creates it at its first use.
func (c *Cluster) Database(name string) *Database {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.mu.databases[name]
	if d == nil {
		d = &Database{Name: name, Catalog: c.Catalogs.Add(name), Stats: c.Metrics.NewDatabase(), cluster: c, nameHash: crc32.ChecksumIEEE([]byte(name))}
		c.mu.databases[name] = d
	}
	return d
}

// Databases returns all databases that have been used, sorted by name.
func (c *Cluster) Databases() []*Database {
	c.mu.Lock()
	all := slices.Collect(maps.Values(c.mu.databases))
	c.mu.Unlock()
	slices.SortFunc(all, func(a, b *Database) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// NoteWrites records a completed write, both as the user's last write and for the given tables. last is the
// result of the session's previous call, or nil.
func (d *Database) NoteWrites(last *consistency.LastWrite, user string, tables []lb.Tables) *consistency.LastWrite {
	mark := d.cluster.Sampler.Mark()
	last = d.cluster.lastWrites.Note(last, consistency.UserDatabase{User: user, Database: d.Name}, mark)
	if len(tables) > 0 {
		cached := d.writes.Load()
		if now := d.cluster.writes.Note(cached, d.Name, tables, mark); now != cached {
			d.writes.Store(now)
		}
	}
	return last
}

// LastWriteBy returns the Sampler.Mark of the user's last write. ok is false if no write is recorded.
func (d *Database) LastWriteBy(user string) (mark uint64, ok bool) {
	return d.cluster.lastWrites.Lookup(consistency.UserDatabase{User: user, Database: d.Name})
}

// LastWriteTo returns the round of WAL position sampling that includes the last write to tables, or
// core.InFlight while a commit to them is in progress.
func (d *Database) LastWriteTo(tables lb.Tables) (round uint64) {
	cached := d.writes.Load()
	now, round := d.cluster.writes.Last(cached, d.Name, tables)
	if now != cached {
		d.writes.Store(now)
	}
	return round
}

// WrittenSteadily is consistency.WriteTracker.Steady for tables for which LastWriteTo has just returned core.InFlight.
func (d *Database) WrittenSteadily(tables lb.Tables, now int64) bool {
	return d.cluster.writes.Steady(d.writes.Load(), tables, now)
}

// LastSeenWriteTo is LastWriteTo for the time without a primary. See consistency.WriteTracker.LastSeen.
func (d *Database) LastSeenWriteTo(tables lb.Tables) (round uint64) {
	return d.cluster.writes.LastSeen(d.Name, tables)
}

// BeginCommit records in commit that the server process pid is committing writes to tables.
func (d *Database) BeginCommit(commit *consistency.Commit, tables []lb.Tables, pid uint32) {
	commit.Begin(d.cluster.writes.EntryFor(d.Name, tables), tables, pid)
}

// Listen replaces the channels on which sub listens. oid is that of the database when sub logged in. See
// listen.Hub.Set.
func (d *Database) Listen(sub listen.Subscriber, oid uint32, channels []string, encoding string, answer bool) {
	d.cluster.listeners.Set(sub, listen.Database{Name: d.Name, OID: oid}, channels, encoding, answer)
}
