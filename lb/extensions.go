package lb

import (
	"slices"
	"strings"
	"sync"
)

// extension describes the behavior of the functions of one extension.
type extension struct {
	listed          bool            // the functions leave no session state, apart from the exceptions
	survivesReset   bool            // the functions may leave state that DISCARD ALL does not remove
	takesTableNames bool            // the functions take table names as arguments
	pure            map[string]bool // functions that depend only on their arguments, whatever they declare
	overloads       map[string]bool // overloads of another extension's functions for a type of this one (overloads.go)
	exceptions      map[string]extensionFunction
}

// extensionFunction describes one function of an extension.
type extensionFunction struct {
	facts   facts
	setting string // name of the setting that the function changes, if any
	table   string // name of the table that the function reads, if any
}

// factsVolatile are the facts of a volatile function that leaves the session unchanged.
const factsVolatile = factPrimary | factSideEffects

// extensions describes the contrib modules and other common extensions, by name.
var extensions = sync.OnceValue(func() map[string]extension {
	m := make(map[string]extension)
	for name := range set(`plpgsql pgcrypto uuid-ossp citext hstore ltree cube seg earthdistance intarray intagg btree_gin
		btree_gist unaccent fuzzystrmatch dict_int dict_xsyn bloom moddatetime insert_username tcn lo
		pg_stat_statements pg_buffercache sslinfo pg_walinspect old_snapshot adminpack tsm_system_rows tsm_system_time
		pgaudit pg_logicalinspect vector postgis_sfcgal h3 rum pg_bigm ip4r prefix semver pg_uuidv7 pg_ulid q3c pg_jsonschema`) {
		m[name] = extension{listed: true}
	}
	for name := range set(`amcheck pageinspect pg_freespacemap pg_prewarm pg_surgery pg_visibility pgrowlocks pgstattuple`) {
		m[name] = extension{listed: true, takesTableNames: true}
	}
	for name := range set(`dblink postgres_fdw pg_background pg_variables pgtt orafce set_user age pglogical bdr
		session_variable session_variables hypopg pgrouting`) {
		m[name] = extension{survivesReset: true}
	}
	special := func(name string, functions map[string]extensionFunction) {
		m[name] = extension{listed: true, exceptions: functions}
	}
	special("pg_trgm", map[string]extensionFunction{
		"set_limit":  {facts: factAsks | factUnproven | factsVolatile, setting: "pg_trgm.similarity_threshold"},
		"show_limit": {facts: factSetting | factPrimary},
	})
	const variable = factUnqueryable | factSurvivesReset | factUnproven | factsVolatile
	special("isn", map[string]extensionFunction{"isn_weak": {facts: variable}})
	special("hll", map[string]extensionFunction{
		"hll_set_defaults": {facts: variable}, "hll_set_output_version": {facts: variable},
		"hll_set_max_sparse": {facts: variable},
	})
	special("temporal_tables", map[string]extensionFunction{
		// The function versioning writes to the table named by its argument.
		"set_system_time": {facts: variable}, "versioning": {facts: factsAnyTable},
	})
	special("autoinc", map[string]extensionFunction{"autoinc": {facts: factNextval | factAnySequence | factsVolatile}})
	special("refint", map[string]extensionFunction{ // these functions take table names as arguments
		"check_foreign_key": {facts: factsAnyTable}, "check_primary_key": {facts: factUnproven | factReadsAny},
	})
	// these functions are IMMUTABLE, but read the tables named by their arguments
	special("address_standardizer", map[string]extensionFunction{
		"standardize_address": {facts: factUnproven | factReadsAny}, "debug_standardize_address": {facts: factUnproven | factReadsAny},
	})
	lookups := make(map[string]extensionFunction)
	for name := range set(`st_transform postgis_transform_geometry st_asgeojson st_asgml _st_asgml st_askml _st_asx3d
		st_geomfromgeojson st_geomfromgml _st_geomfromgml st_geomfromkml`) {
		lookups[name] = extensionFunction{table: spatialRefSys}
	}
	special("postgis", lookups)
	runs := extensionFunction{facts: factsAnything} // a function that runs SQL passed as an argument
	special("postgis_raster", map[string]extensionFunction{"st_mapalgebra": runs, "_st_mapalgebra": runs})
	special("tablefunc", map[string]extensionFunction{
		"crosstab": runs, "crosstab2": runs, "crosstab3": runs, "crosstab4": runs, "crosstab_hash": runs, "connectby": runs,
	})
	special("xml2", map[string]extensionFunction{"xpath_table": runs})
	m["postgis_topology"] = extension{
		listed: true, takesTableNames: true,
		overloads: set(`geometry geometrytype st_geometrytype st_srid st_simplify equals intersects`),
	}
	m["pg_cron"] = extension{survivesReset: true, exceptions: byName(map[facts]string{
		factsUnknown: `schedule schedule_in_database unschedule alter_job job_cache_invalidate`,
	})}
	m["timescaledb"] = extension{
		// The first three are VOLATILE to keep the planner from moving them. The others wrap IMMUTABLE functions.
		pure: set(`time_bucket_gapfill locf interpolate
			to_date to_timestamp to_timestamp_without_timezone to_interval to_unix_microseconds`),
		exceptions: byName(map[facts]string{
			factReadsAny: `cagg_watermark cagg_watermark_materialized`,
			factsVolatile: `generate_uuidv7 to_uuidv7 by_range by_hash relation_size relation_approximate_size
				hypertable_approximate_detailed_size insert_blocker continuous_agg_invalidation_trigger fk_referenced_check`,
			factsUnknown | factDDL: `create_hypertable add_dimension set_chunk_time_interval drop_chunks compress_chunk decompress_chunk`,
		}),
	}
	return m
})

// byName inverts a map from facts to space-separated function names.
func byName(groups map[facts]string) map[string]extensionFunction {
	functions := make(map[string]extensionFunction)
	for f, names := range groups {
		for name := range strings.FieldsSeq(names) {
			functions[name] = extensionFunction{facts: f}
		}
	}
	return functions
}

// withExtensions returns objects with a copy of each function that belongs to an extension. The copy names the
// extension, and is not volatile if that declaration is known to be too cautious.
func withExtensions(objects []*object) []*object {
	names, owners := make(map[uint32]string), make(map[uint32]uint32)
	for _, o := range objects {
		switch o.kind {
		case objectExtension:
			names[o.oid] = o.name
		case objectMember:
			owners[o.oid] = o.to
		default:
		}
	}
	objects = slices.Clone(objects)
	for i, o := range objects {
		if o.kind != objectFunction || names[owners[o.oid]] == "" {
			continue
		}
		f := *o
		f.extension = names[owners[o.oid]]
		switch e := extensions()[f.extension]; {
		case e.pure[f.name]:
			f.volatile, f.analyzed, f.opaque, f.uses = false, true, false, &uses{types: f.uses.types}
		case e.overloads[f.name]:
			f.needsType = true
		case e.listed && f.routine == "":
			// SQL cannot call the function, so PostgreSQL ignores its volatility and authors rarely declare it.
			f.volatile = false
		}
		objects[i] = &f
	}
	return objects
}

// reportSchema reports whether the named schema holds an extension's views of its own state. Like those of
// information_schema, they have names that applications use too, such as jobs and chunks.
func reportSchema(name string) bool {
	return name == "timescaledb_information" || name == "timescaledb_experimental"
}

// extensionFacts describes a function of an extension that is not written in SQL or PL/pgSQL. For an
// extension that this file does not list, only volatile functions are assumed to leave lasting session state.
// Assuming that for all its functions would pin every session that uses an operator of the extension's data
// type to its connection.
func extensionFacts(o *object) extensionFunction {
	ext := o.extension
	e, ok := extensions()[ext]
	if o.immutable && o.compiled && !e.listed && !e.survivesReset {
		// Such functions implement operators, casts and aggregates, which most statements may call.
		return extensionFunction{}
	}
	if strings.HasPrefix(ext, "pl") && ext != "plpgsql" && !ok {
		// An unlisted extension whose name starts with pl is probably a procedural language.
		e.survivesReset = true
	}
	f := e.exceptions[o.name]
	if o.volatile {
		f.facts |= factsVolatile
	}
	switch _, exception := e.exceptions[o.name]; {
	case exception:
	case e.survivesReset && o.immutable:
		// An immutable function may implement an operator, which any query with that symbol may call. Do not
		// assume that it escapes from a read-only transaction.
		f.facts |= factsAnything &^ factEscapesReadOnly
	case e.survivesReset, !e.listed && o.volatile:
		f.facts |= factsAnything
	case e.takesTableNames && o.volatile:
		f.facts |= factsAnyTable
	case e.takesTableNames, !e.listed:
		f.facts |= factUnproven
		if !o.immutable {
			f.facts |= factReadsAny
		}
	case ext == "sslinfo":
		f.facts |= factPrimary
	case ext == "unaccent":
		f.facts |= factDictionary
	}
	return f
}
