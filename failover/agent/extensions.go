package agent

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Each database has its own list of extensions, and reading it costs a login. These constants limit the logins.
const (
	extensionsInterval = time.Minute     // minimum time between two periodic visits of a database
	unmetInterval      = 5 * time.Second // the same for a database with an unmet need, so that a repair ends the problem soon
	periodicDatabases  = 5               // visits in each housekeepingInterval
	describeDatabases  = 50              // visits for one call of Describe
)

// extensionsQuery returns a row for each extension of a database, and for each library that its functions use.
const extensionsQuery = `SELECT DISTINCT extname, probin FROM pg_extension e
	LEFT JOIN pg_depend d ON refclassid = 'pg_extension'::regclass AND refobjid = e.oid AND classid = 'pg_proc'::regclass AND deptype = 'e'
	LEFT JOIN pg_proc p ON p.oid = d.objid WHERE extname <> 'plpgsql'`

// extensionChecker finds the installed extensions whose files this host lacks, and the other needs of the databases that
// it does not meet (host_needs.go). A standby has the primary's catalogs, so it needs no list from there.
type extensionChecker struct {
	a       *Agent
	missing atomic.Pointer[[]string]           // value of cluster.Local.MissingExtensions; nil until the first check
	unmet   atomic.Pointer[[]cluster.HostNeed] // value of cluster.Local.Unmet; nil until the first check
	checked atomic.Bool                        // value of cluster.Local.HostChecked

	files        dictionaryFiles
	dictionaries atomic.Pointer[cluster.Values] // value of cluster.Local.Dictionaries; nil until the first check

	mu struct {
		sync.Mutex
		databases  map[string]databaseExtensions
		postmaster int64 // process ID at the last check
	}
}

// databaseExtensions is the result of the last visit of a database.
type databaseExtensions struct {
	at    time.Time
	known bool       // false until a visit has succeeded
	rows  [][]string // result of extensionsQuery
	needs []cluster.HostNeed
	files []string // paths of the files of its text search dictionaries
}

// run checks the extensions periodically until ctx ends.
func (c *extensionChecker) run(ctx context.Context) {
	tick := time.NewTicker(housekeepingInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if c.a.serverIdle() {
			bounded, cancel := context.WithTimeout(ctx, housekeepingInterval)
			if _, _, err := c.check(bounded, c.a.server.Conn, extensionsInterval, periodicDatabases); err != nil {
				c.a.log.Debug("could not check the extensions", "err", err) // housekeeping warns if queries fail
			}
			cancel()
			// This goroutine also reads the rules, because nothing waits for it.
			bounded, cancel = context.WithTimeout(ctx, housekeepingInterval)
			if err := c.a.problems.updateRules(bounded); err != nil {
				c.a.log.Debug("could not read the HBA rules", "err", err)
			}
			cancel()
			c.a.unlogged.update(os.DirFS(c.a.server.DataDir()))
		}
	}
}

// check visits up to limit databases whose last visit is older than age, and returns the installed extensions.
// unchecked counts the databases that it has never been able to read.
func (c *extensionChecker) check(ctx context.Context, conn query.Conn, age time.Duration, limit int) (all []cluster.Extension, unchecked int, err error) {
	names, err := query.Rows(ctx, conn, "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2") // -2: half dropped
	if err != nil {
		return nil, 0, fmt.Errorf("list the databases: %w", err)
	}
	databases, postmaster := make(map[string]databaseExtensions, len(names)), c.a.postmasterPID.Load()
	c.mu.Lock()
	for _, row := range names {
		d := c.mu.databases[row[0]]
		if c.mu.postmaster != postmaster { // the restart may have loaded other libraries
			d.at = time.Time{}
		}
		databases[row[0]] = d
	}
	c.mu.Unlock()
	libraries := make(map[string][]string) // by extension
	var files []string
	for _, name := range slices.SortedFunc(maps.Keys(databases), func(x, y string) int { return databases[x].at.Compare(databases[y].at) }) {
		d := databases[name]
		due := time.Since(d.at) >= age || time.Since(d.at) >= unmetInterval && slices.ContainsFunc(d.needs, cluster.HostNeed.Unmet)
		// Leave time for the rest of the check.
		if end, bounded := ctx.Deadline(); limit > 0 && due && (!bounded || time.Until(end) > time.Second) {
			d.at, limit = time.Now(), limit-1
			if err := c.visit(ctx, name, &d); err != nil {
				c.a.log.Debug("could not check a database", "database", name, "err", err)
			}
		}
		if databases[name] = d; !d.known {
			unchecked++
		}
		files = append(files, d.files...)
		for _, row := range d.rows {
			libraries[row[0]] = append(libraries[row[0]], row[1])
		}
	}
	c.mu.Lock()
	c.mu.databases, c.mu.postmaster = databases, postmaster
	c.mu.Unlock()
	c.dictionaries.Store(new(c.files.checksums(slices.Compact(slices.Sorted(slices.Values(files))))))
	unmet := slices.DeleteFunc(c.needs(), func(n cluster.HostNeed) bool { return !n.Unmet() })
	// Collations come first, so that files that no host has cannot displace them.
	slices.SortStableFunc(unmet, func(x, y cluster.HostNeed) int { return min(len(x.File), 1) - min(len(y.File), 1) })
	c.unmet.Store(new(unmet[:min(len(unmet), maxUnmet)]))
	if all, err = findExtensionFiles(ctx, conn, libraries); err == nil {
		missing := cluster.MissingExtensions(all)
		c.missing.Store(&missing)
		if !slices.ContainsFunc(slices.Collect(maps.Values(databases)), func(d databaseExtensions) bool { return d.at.IsZero() }) {
			c.checked.Store(true)
		}
	}
	return all, unchecked, err
}

// needs returns what the databases needed from the host at their last visit, ordered by database.
func (c *extensionChecker) needs() (all []cluster.HostNeed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(c.mu.databases)) {
		all = append(all, c.mu.databases[name].needs...)
	}
	return all
}

// visit reads the extensions and the other needs of a database into d.
func (c *extensionChecker) visit(ctx context.Context, database string, d *databaseExtensions) error {
	cfg, err := c.a.server.ConnConfig()
	if err != nil {
		return err
	}
	cfg.Database = database
	pg, err := pgconn.ConnectConfig(ctx, cfg)
	if lacksLocale(err) {
		d.needs = []cluster.HostNeed{{Database: database, Missing: true}}
	}
	if err != nil {
		return err
	}
	conn := query.Session{PgConn: pg}
	defer query.Close(conn)
	rows, err := query.Rows(ctx, conn, extensionsQuery)
	if err != nil {
		return err
	}
	d.known, d.rows = true, rows
	needs, files, err := readNeeds(ctx, conn, database)
	if err == nil {
		d.needs, d.files = needs, files
	}
	return err
}

// findExtensionFiles looks for the files of the extensions, whose libraries are given by name of the extension.
func findExtensionFiles(ctx context.Context, conn query.Conn, libraries map[string][]string) (all []cluster.Extension, err error) {
	if len(libraries) == 0 {
		return nil, nil
	}
	row, err := query.Row(ctx, conn, `SELECT (SELECT setting FROM pg_config WHERE name = 'SHAREDIR'), `+local.LibraryDirectory+`,
		(SELECT string_agg(name, '/') FROM pg_available_extensions)`)
	if err != nil {
		return nil, fmt.Errorf("list the available extensions: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(libraries)) {
		e := cluster.Extension{Name: name, Missing: !slices.Contains(strings.Split(row[2], "/"), name)}
		if disk.Exists(filepath.Join(row[0], "extension", name+".control")) {
			e.Files = append(e.Files, name+".control")
		}
		for _, library := range slices.Compact(slices.Sorted(slices.Values(libraries[name]))) {
			file, missing := pgconf.FindLibrary(row[1], library)
			if e.Missing = e.Missing || missing; file != "" {
				e.Files = append(e.Files, file)
			}
		}
		all = append(all, e)
	}
	return all, nil
}
