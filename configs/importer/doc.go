// Package importer converts the configuration of pgpool-II or PgBouncer to pgproxy's. The output is a
// commented pgproxy.yaml for each host, an HBA file, and new secrets. In this package, "the product" is the
// one whose configuration is being converted.
//
// The steps are the same for both products:
//
//  1. The files are parsed as the product parses them. For example, if a key occurs twice, the last value
//     applies.
//  2. The tables in pgpool_parameters.go and pgbouncer_parameters.go give each parameter's equivalent key, or
//     the reason why it has none.
//  3. The other files of each product convert values that depend on several parameters, such as servers,
//     routes, limits and HBA rules. The product's defaults count like written values.
//  4. Package configs validates the result. A rejected value is omitted and reported if pgproxy's default is
//     a safe replacement. Any other one makes the import fail.
//
// Two rules hold for every conversion, and package test/migration checks them against the real products. A
// difference in behavior gets a note with the verdict Unsupported. Where pgproxy cannot express who may log
// in, it admits fewer clients than the product did.
//
// The package writes no files, and reads files only through Options.ReadFile.
package importer
