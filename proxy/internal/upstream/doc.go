// Package upstream holds the state that sessions share, below the level of the process.
//
// A [Cluster] is one primary with its standbys, and owns everything that exists once for them: the pools, the
// connector, the authentication rules, the catalogs and the routing. A [Database] is what the sessions of one
// database of that cluster share. Neither knows about clients, listeners or event loops, nor that other
// clusters exist. The Cluster also checks which server each new connection has reached (servers.go).
//
// # Goroutines
//
// Cluster.Run starts those of packages pool, catalog and listen. It also updates the [Routing] whenever the
// cluster state, the lease, the probe results or the settings change, and closes the connections for
// pgproxy's own queries while no client needs them.
package upstream
