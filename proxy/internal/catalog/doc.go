// Package catalog keeps a current copy of the functions and relations of each database in use. Package lb needs
// that copy to classify statements.
//
// A [Cache] has one [Entry] for each database and reloads it in the background. A [Watch] listens for the
// notifications of the event triggers ([TriggerSQL]), so that DDL from any source invalidates the entry.
// A database without a listener is checked for changes periodically (refresh.go).
// [Trust] says how far a session may rely on the copy. [Watch.CloseIdle] closes the connections to databases
// without sessions, whose copies then count as outdated.
//
// # Goroutines
//
//	Cache.Run    loads catalogs, with one goroutine per pending load or inquiry (inquiry.go), and evicts unused ones
//	Watch.Run    listens for DDL, with one goroutine and one connection per database in use
package catalog
