// Package importer converts the configuration of pgpool-II or PgBouncer to pgproxy's. The output is a
// commented pgproxy.yaml for each host, an HBA file, and new secrets. In this package, "the product" is the
// one whose configuration is being converted.
//
// The steps are the same for both products:
//
//  1. The file is parsed as the product parses it. For example, if a key occurs twice, the last value
//     applies.
//  2. The tables in pgpool_parameters.go and pgbouncer_parameters.go give each parameter's equivalent key, or
//     the reason why it has none.
//  3. pgpool.go and pgbouncer.go convert values that depend on several parameters, such as the list of
//     servers.
//  4. Package configs validates the result. Values that it rejects are omitted and reported.
//
// A parameter that has the product's default value is not treated as a choice of the operator. pgproxy's own
// default then applies, unless clients would notice the difference.
//
// The package writes no files, and reads files only through Options.ReadFile.
package importer
