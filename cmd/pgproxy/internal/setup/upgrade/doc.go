// Package upgrade implements the two commands that a major upgrade of PostgreSQL needs on each host, because they
// require root. [Prepare] writes the plan and the configuration for the new version, and [Finish] ends the upgrade on
// the host.
//
// The agent performs the upgrade between the two, with package pgupgrade.
package upgrade
