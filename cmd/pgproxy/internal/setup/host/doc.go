// Package host describes and controls what is installed on this host: pgproxy's files and service, and the PostgreSQL
// server. The commands that change a host build their steps from it.
//
// [Server] describes the server's layout, and starts, stops and queries the server. [FindServer] finds it on a host that
// has not been set up, and [ConfiguredServer] on one that has. [LocalServer] adds the agent's records, and implements
// pgproxy server. A command that changes the host calls [Lock] first.
//
// All access to the server's files follows the rules of package hostfs.
package host
