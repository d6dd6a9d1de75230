// Package setup implements the commands that add a host to a cluster or remove it: pgproxy init, join and leave.
// pgproxy form runs one of the first two.
//
// Each command first inspects the host and builds a Plan, which is a list of steps. It shows the plan, asks for
// confirmation and runs the steps in order. The process can be killed at any time, so every step must be safe to
// repeat, and the inspection must accept every state that an interrupted run can leave.
//
// The commands run as root. They run PostgreSQL's programs as the owner of the data directory.
package setup
