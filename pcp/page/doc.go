// Package page serves the status page, a live view of the cluster for browsers.
//
// The page and the metrics display pcp.Status, as `pgproxy status` does, so all show the same problems.
// The page is read-only. Every route except /clients reads the cluster through pcp.Deps.Public, and therefore exposes no error texts
// and no client names.
//
//	GET /         the page; without JavaScript it shows the output of `pgproxy status`
//	GET /events   server-sent events (HTML standard, 9.2); needs no authentication
//	GET /clients  sessions, pools and full error texts; needs the operator token and TLS
//
// If the configuration has a clusters section, / is an overview with a line for each cluster, and each cluster
// has these routes below /clusters/NAME/.
//
// The stream has three kinds of events. `state` is sent after a change, `load` carries the plot points that
// the browser does not have yet, and `time` is sent after two seconds without another event. A slow browser
// skips intermediate states and always receives the latest one.
//
// # Memory
//
// The plots keep 180 points, one every five seconds. With three servers that is 300 bytes per point and 54 kB
// in total. Every member stores the points for the whole cluster, so they survive the loss of the member that
// served the clients.
//
// # Goroutines
//
//	name     owns              input                           ends when
//	watch    Page.mu.now       cluster state, 1 s ticker       ctx is canceled
//	measure  Page.mu.points    other members, 1 s ticker       ctx is canceled
//	handler  one connection    both, through Page.updated      the browser disconnects or the server closes
//
// While no browser is connected, watch is idle and measure collects only the plot points.
package page
