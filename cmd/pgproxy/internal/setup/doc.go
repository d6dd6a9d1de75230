// Package setup implements the commands that add a host to a cluster: pgproxy init and join. pgproxy form runs one of
// the two. The other commands that change a host, and everything that they share, are in the packages below:
//
//	setup, leave, restore, upgrade   the commands; none of them imports another
//	host                             pgproxy's files and service on this host, and its PostgreSQL server
//	dialog, hostfs                   plans and waits; files and programs with the rights of a user
//
// Each command first inspects the host and builds a [dialog.Plan], which is a list of steps. It shows the plan, asks for
// confirmation and runs the steps in order. The process can be killed at any time, so every step must be safe to
// repeat, and the inspection must accept every state that an interrupted run can leave.
//
// The commands run as root. They run PostgreSQL's programs as the owner of the data directory.
package setup
