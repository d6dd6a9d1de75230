package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// foldsCaseByProvider is the first version whose text search follows the locale provider of the database. Its release
	// notes ask to rebuild the indexes that depend on that.
	foldsCaseByProvider = 18
	// maxReindexed is the number of indexes above which the operator is asked to rebuild all those of the database.
	maxReindexed = 20
)

// textSearchIndexesQuery returns the indexes for full text search, pg_trgm and ltree, unless the database uses the C library.
const textSearchIndexesQuery = `SELECT DISTINCT indexrelid::regclass::text FROM pg_index JOIN pg_class i ON i.oid = indexrelid, pg_opclass o, pg_database
	WHERE relkind = 'i' AND o.oid = ANY (indclass) AND (opcintype = 'tsvector'::regtype OR opcname ~ '^(gin|gist)_+(trgm|ltree)_ops$')
		AND datname = current_database() AND datlocprovider <> 'c' ORDER BY 1`

// collationsQuery returns the ICU collations that indexes use: the statement that accepts a new version, the actual
// version, and an index. databaseCollationQuery adds the default collation, with or without an index.
const (
	collationsQuery = `SELECT 'ALTER COLLATION ' || c.oid::regcollation || ' REFRESH VERSION', pg_collation_actual_version(c.oid), indexrelid::regclass
	FROM pg_index JOIN pg_class i ON i.oid = indexrelid AND relkind = 'i' AND relpersistence <> 't', pg_collation c WHERE c.oid = ANY (indcollation) AND collprovider = 'i'`
	databaseCollationQuery = ` UNION ALL SELECT format('ALTER DATABASE %I REFRESH COLLATION VERSION', datname), pg_database_collation_actual_version(d.oid), indexrelid::regclass
	FROM pg_database d LEFT JOIN (pg_index JOIN pg_class i ON i.oid = indexrelid AND relkind = 'i') ON 100 = ANY (indcollation)
	WHERE datname = current_database() AND datlocprovider = 'i'`
)

// extensionsQuery returns the extensions whose version is not the default one, and whether they are installed at all.
const extensionsQuery = `SELECT quote_ident(extname), name IS NOT NULL FROM pg_extension LEFT JOIN pg_available_extensions ON name = extname
	WHERE extversion IS DISTINCT FROM default_version ORDER BY 1`

// foreignTablesQuery returns the foreign tables that have statistics. Analyze omits them, because it would query other servers.
const foreignTablesQuery = `SELECT oid::regclass::text FROM pg_class WHERE relkind = 'f' AND oid IN (SELECT starelid FROM pg_statistic) ORDER BY 1`

// remaining returns the work that the upgrade leaves to the operator. s is a running private server with the converted schema.
func (h *Host) remaining(ctx context.Context, f *Facts, s server) (work []string, err error) {
	private, err := s.connection()
	if err != nil {
		return nil, err
	}
	for _, database := range f.Databases {
		more, err := h.remainingIn(ctx, inDatabase(h.live(), database), inDatabase(private, database))
		if err != nil {
			return nil, fmt.Errorf("query the database %s: %w", database, err)
		}
		work = append(work, more...)
	}
	return work, nil
}

// remainingIn is like remaining for one database, given the connections to its two versions.
func (h *Host) remainingIn(ctx context.Context, old, next *pgconn.Config) (work []string, err error) {
	rows := func(when bool, cfg *pgconn.Config, sql string) (result [][]string) {
		if when {
			var queryErr error
			result, queryErr = query(ctx, cfg, sql)
			err = errors.Join(err, queryErr)
		}
		return result
	}
	ask := func(why string, statements []string) {
		if len(statements) > 0 {
			work = append(work, fmt.Sprintf("in the database %s, %s: %s;", old.Database, why, strings.Join(statements, "; ")))
		}
	}

	var indexes, refresh, updates, analyses []string
	for _, row := range rows(h.From < foldsCaseByProvider && h.To >= foldsCaseByProvider, next, textSearchIndexesQuery) {
		indexes = append(indexes, row[0])
	}
	ask(fmt.Sprintf("rebuild indexes that can miss rows, as the release notes of PostgreSQL %d ask", foldsCaseByProvider), reindex(indexes))

	sql, versions := collationsQuery, map[string]string{}
	if h.From >= 15 { // Earlier versions have no ICU for the default collation.
		sql += databaseCollationQuery
	}
	for _, row := range rows(true, old, sql) {
		versions[row[0]] = row[1]
	}
	indexes = nil
	for _, row := range rows(len(versions) > 0, next, sql) {
		if versions[row[0]] != row[1] {
			refresh, indexes = append(refresh, row[0]), append(indexes, row[2])
		}
	}
	ask("rebuild indexes that can miss rows, because the new version has another ICU", append(reindex(indexes), distinct(refresh)...))

	for _, row := range rows(true, next, extensionsQuery) {
		if row[1] == "t" {
			updates = append(updates, "ALTER EXTENSION "+row[0]+" UPDATE")
		} else {
			work = append(work, fmt.Sprintf("install the extension %s for PostgreSQL %d, or a dump of the database %s cannot be restored", row[0], h.To, old.Database))
		}
	}
	ask("update extensions", updates)

	for _, row := range rows(h.To < keepsStatistics, old, foreignTablesQuery) {
		analyses = append(analyses, "ANALYZE "+row[0])
	}
	ask("analyze foreign tables", analyses)
	return work, err
}

// reindex returns the statements that rebuild the indexes.
func reindex(indexes []string) (statements []string) {
	if indexes = distinct(indexes); len(indexes) > maxReindexed {
		return []string{"REINDEX DATABASE"}
	}
	for _, index := range indexes {
		statements = append(statements, "REINDEX INDEX "+index)
	}
	return statements
}

// distinct sorts a list, and removes duplicates and empty texts.
func distinct(list []string) []string {
	slices.Sort(list)
	return slices.DeleteFunc(slices.Compact(list), func(text string) bool { return text == "" })
}
