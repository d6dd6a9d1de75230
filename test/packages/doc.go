// Package packages tests the release artifacts the way users install them. It boots clean Debian systems with
// systemd and PostgreSQL in namespaces, so nothing is installed on the machine that runs the tests. It
// covers:
//   - installing the deb with the commands in the README, and removing it;
//   - pgproxy init, join and leave with the commands in the README;
//   - pgproxy form, the Ansible role and the user data for cloud-init of docs/automation.md;
//   - the ten steps of docs/installation-by-hand.md on three hosts;
//   - upgrading those hosts while a client writes;
//   - the routine tasks of docs/administration.md, with the commands of the manual, while a client writes;
//   - drawn servers in four layouts, and their lives from pgproxy init to the uninstallation;
//   - the steps of docs/migrate-pacemaker.md on three hosts with a real Pacemaker;
//   - the steps of docs/migrate-patroni.md, to pgproxy and back, with a real Patroni;
//   - the manual's hooks for mail and Alertmanager, with Exim and Alertmanager;
//   - the container image.
package packages
