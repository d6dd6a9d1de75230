package agent

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// maxUnmet limits the length of cluster.Local.Unmet, because a report is sent four times a second.
const maxUnmet = 20

// collationsQuery returns the collations of the C library and of ICU that the user's objects in a database use: the
// name, the provider, the locale, the recorded version, and a select list that tries the collation and returns its
// actual version. It reads the columns that differ between versions through to_jsonb. It shortens the locale and the
// version, because a user can choose texts of any length, and the member's report includes them.
//
// pg_depend has no rows for the default collation, whose OID is 100. Before PostgreSQL 15 that has no recorded version
// either, so the collation of the same locale stands for it.
const collationsQuery = `WITH used AS (
	SELECT attcollation AS oid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
	WHERE attrelid >= 16384 AND attcollation <> 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'm', 'i', 'I') AND relpersistence <> 't'
	UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND objid >= 16384
), db AS (SELECT d.oid, encoding, datcollate, j FROM pg_database d, to_jsonb(d) j WHERE datname = current_database() AND 100 IN (TABLE used))
SELECT name, provider, left(locale, 200), left(recorded, 50), test FROM (
	SELECT c.oid::regcollation::text, collprovider::text, coalesce(j ->> 'colllocale', j ->> 'colliculocale', j ->> 'collcollate'), collversion,
		format('pg_collation_actual_version(%s), ''a'' < ''b'' COLLATE %s', c.oid, c.oid::regcollation)
	FROM pg_collation c, to_jsonb(c) j WHERE c.oid IN (TABLE used UNION SELECT min(c.oid) FROM pg_collation c, db
		WHERE NOT db.j ? 'datcollversion' AND collprovider = 'c' AND collencoding = encoding
			AND translate(lower(collcollate), '-', '') = translate(lower(datcollate), '-', ''))
	UNION ALL SELECT '', j ->> 'datlocprovider', coalesce(j ->> 'datlocale', j ->> 'daticulocale', j ->> 'datcollate'), j ->> 'datcollversion',
		format('pg_database_collation_actual_version(%s)', oid) FROM db WHERE j ? 'datcollversion'
) c(name, provider, locale, recorded, test) WHERE provider IN ('c', 'i') AND locale NOT IN ('C', 'POSIX') ORDER BY name`

// filesQuery returns the files of the text search dictionaries with their directory, and the libraries of the
// C functions that belong to no extension. A library has no directory if the server may find it elsewhere.
const filesQuery = `SELECT (SELECT setting FROM pg_config WHERE name = 'SHAREDIR') || '/tsearch_data', option[2] || suffix, false
	FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate, regexp_matches(dictinitoption, '(\w+) = ''(\w+)''', 'g') AS option,
		(VALUES ('ispell', 'dictfile', '.dict'), ('ispell', 'afffile', '.affix'), ('ispell', 'stopwords', '.stop'), ('simple', 'stopwords', '.stop'),
			('snowball', 'stopwords', '.stop'), ('synonym', 'synonyms', '.syn'), ('thesaurus', 'dictfile', '.ths'), ('unaccent', 'rules', '.rules'),
			('xsyn_template', 'rules', '.rules')
		) f(template, key, suffix)
	WHERE tmplname = template AND lower(option[1]) = key
UNION SELECT ` + local.LibraryDirectory + `, probin, true FROM pg_proc p WHERE oid >= 16384 AND probin <> ''
	AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e') ORDER BY 2`

// readNeeds returns the collations that the database of conn uses, and the files that its host lacks. It also returns the
// paths of the dictionaries' files.
func readNeeds(ctx context.Context, conn query.Conn, database string) (all []cluster.HostNeed, dictionaries []string, err error) {
	collations, err := query.Rows(ctx, conn, collationsQuery)
	if err != nil {
		return nil, nil, fmt.Errorf("list the collations: %w", err)
	}
	for _, row := range collations {
		n := cluster.HostNeed{Database: database, Collation: row[0], ICU: row[1] == "i", Locale: row[2], Recorded: row[3]}
		actual, err := query.Row(ctx, conn, "SELECT "+row[4])
		if n.Missing = lacksLocale(err); err == nil {
			n.Actual = actual[0]
		} else if !n.Missing {
			return nil, nil, fmt.Errorf("try %s: %w", n.Name(), err)
		}
		all = append(all, n)
	}
	files, err := query.Rows(ctx, conn, filesQuery)
	if err != nil {
		return nil, nil, fmt.Errorf("list the dictionaries and libraries: %w", err)
	}
	for _, row := range files {
		dir, name := row[0], row[1]
		missing := !disk.Exists(filepath.Join(dir, name))
		if library := row[2] == "t"; library {
			_, missing = pgconf.FindLibrary(dir, name)
		} else {
			dictionaries = append(dictionaries, filepath.Join(dir, name))
		}
		if missing {
			all = append(all, cluster.HostNeed{Database: database, File: name, Missing: true})
		}
	}
	return all, dictionaries, nil
}

// lacksLocale reports whether a login or a comparison has failed because the C library lacks a locale, or because
// the server was built without ICU.
func lacksLocale(err error) bool {
	pg, ok := query.PgError(err)
	if ok && pg.Code == pgerrcode.InternalError { // these two functions give their errors no code
		return pg.Routine == "CheckMyDatabase" || pg.Routine == "pg_newlocale_from_collation"
	}
	return ok && (pg.Code == pgerrcode.InvalidParameterValue || pg.Code == pgerrcode.FeatureNotSupported)
}
