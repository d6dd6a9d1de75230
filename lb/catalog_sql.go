package lb

import "fmt"

// This file has the queries that fill a Snapshot. They work on PostgreSQL 13 to 19 for any role, because they
// read only catalogs that PUBLIC may read. They must run with search_path = pg_catalog, so that no
// user-defined object can shadow a system object.
//
// ListQuery lists the system catalog rows that the graph needs, with their versions. The queries from
// RowsQuery then fetch the new and changed rows. Stored expression trees are fetched whole, because pg_depend
// omits dependencies on built-in objects. Rows that belong to temporary tables are listed too, since
// filtering them in SQL would cost more than transferring them. Snapshot.List drops them.

// ListQuery lists the relevant system catalog rows. Its columns are the fields of ListedRow. The version of a relation
// includes those of its indexes and their columns, which have no rows of their own.
const ListQuery = `
SELECT 'p', oid, 0::int2, xmin, 0::oid, 0::oid FROM pg_proc
UNION ALL SELECT 'r', oid, 0, coalesce(((c.xmin::text::int8 + indexes) % 4294967296)::text::xid, c.xmin), 0, 0 FROM pg_class c
    LEFT JOIN (SELECT indrelid, sum(i.xmin::text::int8 + a.xmin::text::int8) AS indexes
        FROM pg_index i JOIN pg_attribute a ON attrelid = indrelid AND attnum = ANY (indkey)
        WHERE indrelid >= 16384 AND attrelid >= 16384 AND attnum > 0 GROUP BY 1) i ON indrelid = oid
    WHERE oid >= 16384 AND relpersistence <> 't' AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c')
UNION ALL SELECT 't', oid, 0, xmin, 0, 0 FROM pg_type
    WHERE oid >= 16384 AND typtype <> 'c' AND (typcategory <> 'A' OR typtype = 'd')
UNION ALL SELECT 'o', oid, 0, xmin, 0, 0 FROM pg_operator WHERE oid >= 16384
UNION ALL SELECT 'c', oid, 0, xmin, 0, 0 FROM pg_cast WHERE oid >= 16384 AND castfunc <> 0
UNION ALL SELECT 'd', oid, 0, xmin, adrelid, 0 FROM pg_attrdef
UNION ALL SELECT 'k', oid, 0, xmin, conrelid, 0 FROM pg_constraint
    WHERE oid >= 16384 AND contype IN ('c', 'f', 'x')
UNION ALL SELECT 'i', indexrelid, 0, xmin, indrelid, 0 FROM pg_index WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
UNION ALL SELECT 'l', partrelid, 0, xmin, partrelid, 0 FROM pg_partitioned_table WHERE partexprs IS NOT NULL
UNION ALL SELECT 'w', oid, 0, xmin, ev_class, 0 FROM pg_rewrite WHERE ev_class >= 16384
UNION ALL SELECT 'y', oid, 0, xmin, polrelid, 0 FROM pg_policy
UNION ALL SELECT 'g', oid, 0, xmin, tgrelid, 0 FROM pg_trigger WHERE tgfoid >= 16384 OR NOT tgisinternal
UNION ALL SELECT 's', seqrelid, 0, xmin, seqrelid, 0 FROM pg_sequence
UNION ALL SELECT 'm', oid, 0, xmin, 0, 0 FROM pg_amproc WHERE amproc >= 16384
UNION ALL SELECT 'h', inhrelid, inhseqno::int2, xmin, inhrelid, inhparent FROM pg_inherits
UNION ALL SELECT 'a', a.attrelid, a.attnum, a.xmin, a.attrelid,
    CASE WHEN t.typcategory = 'A' AND t.typtype <> 'd' THEN t.typelem ELSE t.oid END
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    WHERE t.oid >= 16384 AND a.attnum > 0 AND NOT a.attisdropped AND a.attrelid >= 16384
UNION ALL SELECT 'z', attrelid, attnum, xmin, attrelid, 0 FROM pg_attribute
    WHERE attrelid >= 16384 AND attnum > 0 AND atttypid IN (` + zonedTypes + `)
UNION ALL SELECT 'e', d.objid, 0, d.xmin, 0, d.refobjid
    FROM pg_extension e JOIN pg_depend d ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid
    WHERE d.classid = 'pg_proc'::regclass AND d.deptype = 'e'
UNION ALL SELECT 'x', oid, 0, xmin, 0, 0 FROM pg_extension`

// ListedRow is one result row of ListQuery. It identifies a system catalog row and its version. For
// inheritance, columns and extension membership it holds all the data that is needed, so those rows are not
// fetched with RowsQuery. A row of kind z is a column of one of zonedTypes, and counts as part of its relation's row.
type ListedRow struct {
	Kind    string // letter that identifies the system catalog
	OID     uint32
	Sub     int16
	Version uint32 // xmin of the catalog row
	Of      uint32 // OID of the relation that the row belongs to, or 0
	To      uint32
}

// Row is one row of a system catalog. The meaning of Refs and Texts depends on the kind of row and is
// documented in rowsQueries.
type Row struct {
	OID   uint32
	Of    uint32
	Name  string
	Refs  []uint32
	Texts []string
}

// rowsQueries holds the query for each kind of row. The result columns are the fields of Row. Each query ends
// with an OID column, to which RowsQuery appends a comparison.
var rowsQueries = map[byte]string{
	// For a function, Refs holds the result type and the types of the arguments and output columns. For an
	// aggregate, the support functions follow (aggregateFunctions of them).
	//
	// Texts holds prokind, provolatile, the language, the result type, three markers (can take one argument, has an
	// argument of type internal, sets search_path), the source code, the stored SQL body, the argument
	// defaults, object.needsType and the schema.
	'p': `SELECT p.oid, p.pronamespace, p.proname::text,
    p.prorettype || coalesce(p.proallargtypes, p.proargtypes::oid[]) || CASE WHEN p.prokind = 'a' THEN
        (SELECT ARRAY[a.aggtransfn, a.aggfinalfn, a.aggcombinefn, a.aggserialfn, a.aggdeserialfn,
                      a.aggmtransfn, a.aggminvtransfn, a.aggmfinalfn]::oid[]
         FROM pg_aggregate a WHERE a.aggfnoid = p.oid) END,
    ARRAY[p.prokind::text, p.provolatile::text, l.lanname::text, t.typname::text,
          CASE WHEN p.pronargs > 0 AND p.pronargs - p.pronargdefaults <= 1 THEN 'arguments' ELSE '' END,
          CASE WHEN 'internal'::regtype = ANY (p.proargtypes::oid[]) THEN 'internal' ELSE '' END,
          CASE WHEN p.proconfig::text LIKE '%search_path=%' THEN 'search_path' ELSE '' END,
          CASE WHEN p.oid >= 16384 AND l.lanname IN ('sql', 'plpgsql', 'internal') AND octet_length(p.prosrc) <= 262144 THEN p.prosrc ELSE '' END,
          CASE WHEN p.oid >= 16384 AND l.lanname = 'sql' AND p.prosrc = '' THEN coalesce(to_jsonb(p)->>'prosqlbody', '') ELSE '' END,
          coalesce(p.proargdefaults::text, ''),
          (p.oid >= 16384 AND p.pronargdefaults = 0 AND EXISTS (SELECT FROM pg_proc b
              WHERE b.proname = p.proname AND b.oid < 16384 AND b.pronargs = p.pronargs
                  AND ` + differsInOwnTypes("p.proargtypes::oid[]", "b.proargtypes::oid[]") + `))::text,
          CASE WHEN p.oid >= 16384 THEN n.nspname::text ELSE '' END]
FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang JOIN pg_type t ON t.oid = p.prorettype
    JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid`,

	// For a relation, Refs holds the row type and its array type. Texts holds relkind, relpersistence,
	// relrowsecurity, the schema of a view, keyedTable.indexes and object.zonedColumns.
	'r': `SELECT oid, relnamespace, relname::text, ARRAY[reltype, coalesce((SELECT t.typarray FROM pg_type t WHERE t.oid = reltype), 0)],
    ARRAY[relkind::text, relpersistence::text, relrowsecurity::text, CASE WHEN relkind = 'v' THEN relnamespace::regnamespace::text ELSE '' END,
          coalesce(CASE WHEN relkind = 'r' AND relhasindex AND NOT relrowsecurity AND NOT relhasrules THEN (
              SELECT string_agg(concat(
                  CASE WHEN indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL THEN 'u' ELSE 'i' END,
                  (SELECT string_agg(chr(9) || attname, '' ORDER BY attnum) FROM pg_attribute
                   WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]))), chr(10) ORDER BY indexrelid)
              FROM pg_index WHERE indrelid = c.oid HAVING bool_or(indisunique)) END, ''),
          (SELECT coalesce(string_agg(attname || chr(1), '' ORDER BY attnum), '') FROM pg_attribute
           WHERE attrelid = c.oid AND attnum > 0 AND atttypid IN (` + zonedTypes + `))]
FROM pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c') AND oid >= 16384 AND oid`,

	// For a type, Refs holds the array type, the base type, the element type and the I/O functions. The
	// element type of a range is its subtype, and that of a multirange is its range type. Texts holds typtype
	// and the default expression. The query avoids naming rngmultitypid as a column because PostgreSQL 13 has
	// no multiranges.
	't': `SELECT oid, typnamespace, typname::text,
    ARRAY[typarray, typbasetype, CASE typtype
              WHEN 'r' THEN (SELECT r.rngsubtype FROM pg_range r WHERE r.rngtypid = t.oid)
              WHEN 'm' THEN (SELECT r.rngtypid FROM pg_range r WHERE to_jsonb(r)->>'rngmultitypid' = t.oid::text)
              ELSE typelem END,
          typinput, typoutput, typreceive, typsend, typmodin]::oid[],
    ARRAY[typtype::text, coalesce(typdefaultbin::text, '')]
FROM pg_type t WHERE typtype <> 'c' AND (typcategory <> 'A' OR typtype = 'd') AND oid`,

	// For an operator, Refs holds the function and the operand types. Texts holds object.needsType.
	'o': `SELECT oid, 0::oid, oprname::text, ARRAY[oprcode, oprleft, oprright]::oid[],
    ARRAY[EXISTS (SELECT FROM pg_operator b WHERE b.oprname = o.oprname AND b.oid < 16384 AND b.oprkind = o.oprkind
        AND ` + differsInOwnTypes("ARRAY[o.oprleft, o.oprright]", "ARRAY[b.oprleft, b.oprright]") + `)::text]
FROM pg_operator o WHERE oid >= 16384 AND oid`,

	// For a cast, Refs holds the cast function, the source type and the target type.
	'c': `SELECT oid, 0::oid, '', ARRAY[castfunc, castsource, casttarget], ARRAY[]::text[] FROM pg_cast WHERE oid`,

	// For a column default, Texts holds attgenerated and the default expression.
	'd': `SELECT d.oid, d.adrelid, '', ARRAY[]::oid[], ARRAY[a.attgenerated::text, d.adbin::text]
FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.oid`,

	// For a constraint, Refs holds the domain, the referenced table and the operators of an exclusion
	// constraint. Texts holds contype, the ON UPDATE and ON DELETE actions and the check expression.
	'k': `SELECT oid, conrelid, '', ARRAY[contypid, confrelid] || coalesce(conexclop, '{}'),
    ARRAY[contype::text, confupdtype::text, confdeltype::text, coalesce(conbin::text, '')]
FROM pg_constraint WHERE contype IN ('c', 'f', 'x') AND oid`,

	'i': `SELECT indexrelid, indrelid, '', ARRAY[]::oid[], ARRAY[coalesce(indexprs::text, ''), coalesce(indpred::text, '')]
FROM pg_index WHERE (indexprs IS NOT NULL OR indpred IS NOT NULL) AND indexrelid`,

	'l': `SELECT partrelid, partrelid, '', ARRAY[]::oid[], ARRAY[partexprs::text] FROM pg_partitioned_table WHERE partrelid`,

	// For a rule, Texts holds ev_type, the condition and the action.
	'w': `SELECT oid, ev_class, '', ARRAY[]::oid[], ARRAY[ev_type::text, coalesce(ev_qual::text, ''), coalesce(ev_action::text, '')]
FROM pg_rewrite WHERE ev_class >= 16384 AND oid`,

	'y': `SELECT oid, polrelid, '', ARRAY[]::oid[], ARRAY[polcmd::text, coalesce(polqual::text, ''), coalesce(polwithcheck::text, '')]
FROM pg_policy WHERE oid`,

	// For a trigger, Refs holds the trigger function. Texts holds tgtype, tgenabled, the WHEN condition and
	// the names of the transition tables.
	'g': `SELECT oid, tgrelid, '', ARRAY[tgfoid], ARRAY[tgtype::text, tgenabled::text, coalesce(tgqual::text, ''),
    coalesce(tgoldtable::text, ''), coalesce(tgnewtable::text, '')]
FROM pg_trigger WHERE (tgfoid >= 16384 OR NOT tgisinternal) AND oid`,

	// For a sequence, Refs holds the owning table if the sequence belongs to an identity column. Texts holds
	// seqcache.
	's': `SELECT s.seqrelid, s.seqrelid, '', ARRAY(SELECT d.refobjid FROM pg_depend d WHERE d.classid = 'pg_class'::regclass
    AND d.objid = s.seqrelid AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'i'), ARRAY[s.seqcache::text]
FROM pg_sequence s WHERE s.seqrelid`,

	// For an operator class support function, Refs holds the function and its left and right input types.
	'm': `SELECT oid, 0::oid, '', ARRAY[amproc, amproclefttype, amprocrighttype]::oid[], ARRAY[]::text[] FROM pg_amproc WHERE oid`,

	'x': `SELECT oid, 0::oid, extname::text, ARRAY[]::oid[], ARRAY[]::text[] FROM pg_extension WHERE oid`,
}

// RowsQuery returns the query that fetches rows of the given kind. If all is true, the query fetches all rows
// and has no parameters. Otherwise its only parameter is an array of OIDs.
func RowsQuery(kind byte, all bool) string {
	if all {
		return fmt.Sprintf("%s >= 0", rowsQueries[kind])
	}
	return fmt.Sprintf("%s = ANY ($1)", rowsQueries[kind])
}

// ServerQuery returns a string that differs between servers and changes with every restart and promotion.
// When it changes, cached rows must be fetched again, because after a failover a row with the same xmin may
// have different contents.
const ServerQuery = `SELECT concat_ws(' ', pg_postmaster_start_time(), pg_is_in_recovery(),
    (SELECT oid FROM pg_database WHERE datname = current_database()), version())`
