// Package operations tests the parts of pgproxy that operators rely on: the systemd unit, the polkit rule,
// the dashboard, the manual's commands and links, configuration reloads, and the handling of secrets. The
// tests do not need a running systemd.
package operations
