// Package founding decides what a host does in pgproxy form, which all hosts run with the same options.
//
// A host that belongs to no cluster is a candidate. It publishes a Statement, reads those of the other listed hosts,
// passes them to Next, and repeats that. Nothing else is exchanged, and one round ends before the next one begins.
//
//  1. A host that finds a member of a cluster at a listed address only ever joins.
//  2. Once all listed hosts are candidates with the same terms, each of them computes the founder: the one host with
//     data, or else the first one with a server.
//  3. The founder makes a Promise with a new ID, and the other hosts copy it. A host stores its promise durably before
//     it publishes it, and has at most one.
//  4. The founder creates the cluster in a round in which every host has shown that promise.
//  5. The founder may drop its promise until it has written its configuration, after which it is no candidate. Another
//     host drops a promise only if the founder is a candidate without it. That founding can never happen, because no
//     ID is used twice.
//
// Two foundings whose lists share a host therefore exclude each other. A reinstalled host forgets its promise, but if
// the lists are the same, it needs the promise of the earlier founder, who is then a member or unreachable.
//
// The package is pure.
package founding
