// Package pgquerytest compares the classifier with PostgreSQL's own parser.
//
// It is a separate module because the parser (pg_query_go) needs cgo, and pgproxy itself is built without
// cgo.
package pgquerytest
