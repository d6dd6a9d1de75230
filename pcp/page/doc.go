// Package page is the status page: one page for browsers that says how the cluster is, and follows it.
//
// The page asks this member as `pgproxy status` does, so that both say the same. It decides nothing and gives no orders.
// Every route but /clients reads the cluster through pcp.Deps.Public, and so has no error text and no name of a client.
//
//	GET /          the page; without JavaScript it is the text of `pgproxy status`
//	GET /events    a stream of server-sent events (HTML standard, 9.2), for everybody
//	GET /clients   sessions, pools and the full texts, for who shows the operators' token over TLS
//
// The stream has three kinds of events: `state` when something has changed, `load` with the points of the plots that
// the browser has not got, and `time` after two seconds without another one. A browser that reads slowly misses states in
// between and never gets an old one.
//
// # Memory
//
// The plots are a ring of 180 points, one each five seconds: 200 bytes a point with three servers, 36 kB in all. Each member keeps the
// points of the whole cluster, so that they outlive the member that had the clients.
//
// # Goroutines
//
//	name      owner of            fed by                             ends when
//	watch     Page.now            the State, a second's tick         ctx ends
//	measure   Page.points         a second's tick, other members     ctx ends
//	handler   one connection      both, by Page.news                 its browser leaves, or the server is closed
//
// Without a browser watch does nothing, and measure only what the plots need.
package page
