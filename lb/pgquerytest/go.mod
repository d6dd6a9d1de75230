module github.com/pgproxy/pgproxy/lb/pgquerytest

go 1.27.0

replace github.com/pgproxy/pgproxy => ../..

require (
	github.com/pganalyze/pg_query_go/v6 v6.2.5
	github.com/pgproxy/pgproxy v0.0.0-00010101000000-000000000000
	google.golang.org/protobuf v1.36.12
)

require (
	github.com/jackc/pgerrcode v0.0.0-20250907135507-afb5586c32a6 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)
