package health

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unique"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// SQL cannot list the rules of a time zone, so they are compared by the local times of sample instants. A server process
// keeps a zone once it has loaded it, so each reading needs a new connection. It then sees what a new client would see.

// zoneRules describes the time zones of one server. It is immutable.
type zoneRules struct {
	items  zoneTable
	inUse  map[string]bool // the zones of the server, its databases and its roles, in lower case
	digest string          // checksum of items
	year   int             // see newZoneSamples; the checksums of two years are not comparable
	// tried is nil unless the server cannot list its zones, which a dangling link among the files causes. It then has the
	// names that were tried instead, in lower case, and nothing is known about the others. borrowed is true if they include
	// those of another server.
	tried    map[string]bool
	borrowed bool
	// noAbbreviations is true if the server cannot list its abbreviations, because one of them needs a missing zone.
	noAbbreviations bool
}

type zoneKey struct {
	kind cluster.HostItemKind
	name string
}

// zoneRule holds the checksums of a zone, or the offset of an abbreviation. fine is "" unless the zone is in use.
type zoneRule struct{ coarse, fine string }

// zoneTable holds the rules of all zones as interned text. Most servers have the same, and a map would take 100 kB for each.
type zoneTable struct{ text unique.Handle[string] }

func packZones(items map[zoneKey]zoneRule) zoneTable {
	lines := make([]string, 0, len(items))
	for key, rule := range items {
		lines = append(lines, string(key.kind)+"\t"+key.name+"\t"+rule.coarse+"\t"+rule.fine+"\n")
	}
	slices.Sort(lines)
	return zoneTable{unique.Make(strings.Join(lines, ""))}
}

func (t zoneTable) unpack() map[zoneKey]zoneRule {
	items := make(map[zoneKey]zoneRule)
	if t == (zoneTable{}) {
		return items
	}
	for line := range strings.Lines(t.text.Value()) {
		if f := strings.Split(strings.TrimSuffix(line, "\n"), "\t"); len(f) == 4 {
			items[zoneKey{cluster.HostItemKind(f[0]), f[1]}] = zoneRule{f[2], f[3]}
		}
	}
	return items
}

const (
	// zonesPerQuery keeps each query shorter than a usual log_min_duration_statement. The fine samples get a query per zone.
	zonesPerQuery = 100
	// maxFineZones limits the zones that get the fine samples, each of which costs as much as 80 others.
	maxFineZones = 8
	zonesTimeout = 30 * time.Second

	zonesInUseSQL = `SELECT lower(current_setting('TimeZone')) UNION
		SELECT lower(substr(c, 10)) FROM pg_db_role_setting, unnest(setconfig) c WHERE lower(c) LIKE 'timezone=%'`
	zoneNamesSQL     = `(SELECT string_agg(name, ' ' ORDER BY name) FROM pg_timezone_names())`
	abbreviationsSQL = `(SELECT string_agg(concat(abbrev, '=', extract(epoch FROM utc_offset)::int, is_dst), ' ') FROM pg_timezone_abbrevs)`
	mayTrapSQL       = `SELECT FROM pg_language WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'USAGE')`

	// The following blocks trap the errors that a damaged set of zone files causes, which would otherwise reach the server log.
	// They take their argument and leave their result in a setting.
	trapBlock = `BEGIN PERFORM set_config('pgproxy.zones', %s, false); EXCEPTION WHEN undefined_file OR config_file_error THEN END`
	tryBlock  = `DECLARE name text; known text := ''; BEGIN
		FOREACH name IN ARRAY string_to_array(current_setting('pgproxy.zones'), ' ') LOOP
			BEGIN known := known || ' ' || set_config('TimeZone', name, true); EXCEPTION WHEN invalid_parameter_value THEN END;
		END LOOP;
		PERFORM set_config('pgproxy.zones', known, false); END`
)

// zoneSamples holds the SQL for the sample instants, as series of seconds since 1970. All servers must get the same.
type zoneSamples struct{ coarse, fine, winter, summer string }

// newZoneSamples returns the samples for a year. The coarse ones have a day of each week in the years around it, of each
// quarter from 1970 to 2037, and of every fifth year since 1900. The fine ones have each day from 1970 to 2037, and each
// hour of that year and the next.
func newZoneSamples(year int) zoneSamples {
	const day = 24 * 60 * 60
	at := func(year int, month time.Month) int64 { return time.Date(year, month, 1, 12, 0, 0, 0, time.UTC).Unix() }
	series := func(from, to int, step int) string {
		return fmt.Sprintf("SELECT generate_series(%d::int8, %d::int8, %d)", at(from, time.January), at(to, time.January), step)
	}
	const union = " UNION ALL "
	return zoneSamples{
		coarse: series(year-2, year+3, 7*day) + union + series(1970, 2038, 91*day) + union + series(1900, 1970, 5*365*day),
		fine:   series(year, year+2, day/24) + union + series(1970, 2038, day),
		winter: fmt.Sprint(at(year, time.January)), summer: fmt.Sprint(at(year, time.July)),
	}
}

// checksumsSQL returns a query for the name and the checksum of each zone. Casting an array in the session's zone is several
// times as fast as AT TIME ZONE. CASE makes the server set the zone first.
func (s zoneSamples) checksumsSQL(series string, zones []string) string {
	literals := make([]string, len(zones))
	for i, name := range zones {
		literals[i] = sqlquote.ASCIILiteral(name)
	}
	return `SELECT name, CASE WHEN set_config('TimeZone', name, true) <> '' THEN concat(
		hash_array_extended(ARRAY(SELECT to_timestamp(t) FROM (` + series + `) s(t))::timestamp[], 0),
		to_char(to_timestamp(` + s.winter + `), 'TZ'), to_char(to_timestamp(` + s.summer + `), 'TZ')) END
	FROM unnest(ARRAY[` + strings.Join(literals, ", ") + `]) name`
}

// readZones logs in to a backend and reads its time zones with the samples of the year of now. other has the zones of another
// server that can list them, or is nil.
func readZones(ctx context.Context, conn ConnConfig, backend string, now time.Time, other *zoneRules) (*zoneRules, error) {
	ctx, cancel := context.WithTimeout(ctx, zonesTimeout)
	defer cancel()
	pg, _, err := new(connector).connect(ctx, conn, backend, loginTimeout)
	if err != nil {
		return nil, err
	}
	defer pgprobe.Disconnect(pg)
	z, items := &zoneRules{inUse: make(map[string]bool), year: now.UTC().Year()}, make(map[zoneKey]zoneRule)
	names, err := z.readNames(ctx, pg, other, items)
	if err == nil {
		err = z.readRules(ctx, pg, names, items)
	}
	if err != nil {
		return nil, fmt.Errorf("read the time zones: %w", err)
	}
	z.items = packZones(items)
	sum := sha256.Sum256(fmt.Append(nil, z.items.text.Value(), z.inUse, z.tried)) // fmt sorts the keys
	z.digest = fmt.Sprintf("%x", sum[:8])
	return z, nil
}

// readNames adds the abbreviations to items, reads the zones that are in use, and returns the names of the server's zones.
func (z *zoneRules) readNames(ctx context.Context, pg *pgconn.PgConn, other *zoneRules, items map[zoneKey]zoneRule) (names []string, err error) {
	mayTrap := false
	words := func(sql string) (all []string) {
		if err == nil {
			err = eachRow(ctx, pg, sql, func(r *row) { all = strings.Fields(r.text()) }) // the last row counts
		}
		return all
	}
	run := func(block, argument string) []string {
		return words("SET pgproxy.zones = " + sqlquote.ASCIILiteral(argument) + "; DO " + sqlquote.ASCIILiteral(block) + "; SHOW pgproxy.zones")
	}
	list := func(expression string) []string {
		if mayTrap {
			return run(fmt.Sprintf(trapBlock, expression), "")
		}
		return words("SELECT " + expression)
	}
	if err = eachRow(ctx, pg, "SET statement_timeout = 0; SET jit = off; "+zonesInUseSQL, func(r *row) { z.inUse[r.text()] = true }); err == nil {
		err = eachRow(ctx, pg, mayTrapSQL, func(*row) { mayTrap = true })
	}
	abbreviations := list(abbreviationsSQL)
	for _, entry := range abbreviations {
		name, offset, _ := strings.Cut(entry, "=")
		items[zoneKey{cluster.ItemAbbreviation, name}] = zoneRule{coarse: offset}
	}
	z.noAbbreviations = len(abbreviations) == 0
	if names = list(zoneNamesSQL); len(names) > 0 || !mayTrap {
		return names, err
	}
	z.tried, z.borrowed = make(map[string]bool), other != nil
	for name := range z.inUse {
		if !strings.ContainsAny(name, "0123456789 ") { // a specification such as UTC+3 has no file
			z.tried[name] = true
		}
	}
	for key := range cmp.Or(other, new(zoneRules)).items.unpack() {
		if key.kind == cluster.ItemZone {
			z.tried[strings.ToLower(key.name)] = true
		}
	}
	names = run(tryBlock, strings.Join(slices.Sorted(maps.Keys(z.tried)), " "))
	return names, err
}

// listed reports whether z has all zones of its server. z may be nil.
func (z *zoneRules) listed() bool { return z != nil && z.tried == nil }

// knows reports whether z shows if its server has the item.
func (z *zoneRules) knows(key zoneKey) bool {
	if key.kind == cluster.ItemAbbreviation {
		return !z.noAbbreviations
	}
	name := strings.ToLower(key.name)
	return z.tried[name] || z.listed() && (z.inUse[name] || !isAlias(key.name))
}

// isAlias reports whether a zone is compared only if it is in use. Only some systems have such a name, or it stands for the
// host's own zone.
func isAlias(name string) bool {
	return strings.HasPrefix(name, "posix") || name == "localtime" || name == "Factory"
}

// readRules adds the checksums of the named zones to items.
func (z *zoneRules) readRules(ctx context.Context, pg *pgconn.PgConn, names []string, items map[zoneKey]zoneRule) (err error) {
	samples := newZoneSamples(z.year)
	all := slices.DeleteFunc(names, func(name string) bool { return !z.knows(zoneKey{cluster.ItemZone, name}) })
	inUse := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !z.inUse[strings.ToLower(name)] })
	for zones := range slices.Chunk(all, zonesPerQuery) {
		if err == nil {
			err = eachRow(ctx, pg, samples.checksumsSQL(samples.coarse, zones), func(r *row) {
				key := zoneKey{cluster.ItemZone, r.text()}
				items[key] = zoneRule{coarse: r.text()}
			})
		}
	}
	for zone := range slices.Chunk(inUse[:min(len(inUse), maxFineZones)], 1) {
		if err == nil {
			err = eachRow(ctx, pg, samples.checksumsSQL(samples.fine, zone), func(r *row) {
				key := zoneKey{cluster.ItemZone, r.text()}
				items[key] = zoneRule{coarse: items[key].coarse, fine: r.text()}
			})
		}
	}
	return err
}

// eachRow runs sql and calls f for each row.
func eachRow(ctx context.Context, pg *pgconn.PgConn, sql string, f func(*row)) error {
	results, err := pg.Exec(ctx, sql).ReadAll()
	if err != nil {
		return err
	}
	for _, result := range results {
		for _, values := range result.Rows {
			f(&row{values: values})
		}
	}
	return nil
}

// differingZones returns the zones and abbreviations that differ, by name in lower case. It returns nil if the zones of
// either server are unknown.
func differingZones(standby, primary *zoneRules) map[string]cluster.HostItem {
	if standby == nil || primary == nil || standby.digest == primary.digest {
		return nil
	}
	ofStandby, ofPrimary := standby.items.unpack(), primary.items.unpack()
	both := maps.Clone(ofPrimary)
	maps.Copy(both, ofStandby)
	found := make(map[string]cluster.HostItem)
	for key := range both {
		own, onStandby := ofStandby[key]
		theirs, onPrimary := ofPrimary[key]
		name, zone := strings.ToLower(key.name), key.kind == cluster.ItemZone
		same := own.coarse == theirs.coarse && (own.fine == theirs.fine || own.fine == "" || theirs.fine == "")
		if _, taken := found[name]; same || !standby.knows(key) || !primary.knows(key) || taken && !zone {
			continue
		}
		found[name] = cluster.HostItem{
			Kind: key.kind, Name: key.name, InUse: zone && (standby.inUse[name] || primary.inUse[name]),
			StandbyLacks: !onStandby, PrimaryLacks: !onPrimary,
		}
	}
	return found
}
