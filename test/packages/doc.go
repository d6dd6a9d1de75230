// Package packages tests what a release installs, as users install it: the deb by the words of the README, on a clean
// Debian with systemd and PostgreSQL that has namespaces of its own; the removal; the ten steps of docs/installation.md
// on three such hosts, and their upgrade while a client writes; those of docs/migrate-pacemaker.md on three with a real Pacemaker; and
// the container image. The machine that runs the tests stays as it is.
package packages
