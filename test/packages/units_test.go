package packages

const serverUnit = "postgresql@15-main.service"

// restartOnFailure gives the server's unit the setting that PGDG's unit has.
func (m *machine) restartOnFailure() {
	m.t.Helper()
	m.runWithInput("[Service]\nRestart=on-failure\n", "d=/etc/systemd/system/"+serverUnit+".d; mkdir -p $d && cat >$d/restart.conf && systemctl daemon-reload")
}

// moveToOwnUnit restarts the primary in its package's unit, where init leaves a server that needs no restart.
func (m *machine) moveToOwnUnit() {
	m.t.Helper()
	m.run("pgproxy failover off && pgproxy server stop && pgproxy server start")
	m.wait("the primary is up", "", "pgproxy nodes | grep ' up  *primary '")
	m.run("pgproxy failover on")
	m.wait("status is clean", "", "pgproxy status")
}

// refusesNextToPatroni checks that a command refuses to run while an instance of Patroni's unit is enabled.
func (m *machine) refusesNextToPatroni(line string) {
	m.t.Helper()
	m.runWithInput("[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n",
		"cat >/etc/systemd/system/patroni@.service && systemctl enable patroni@15-main")
	m.refuses(line, "patroni@15-main.service is enabled")
}

// updateNoRestart checks that init has overridden restartOnFailure. It then returns the host to the state in which
// release 1.1.0 left it, and follows the note about that.
func (m *machine) updateNoRestart() {
	m.t.Helper()
	expect := func(want string) {
		m.t.Helper()
		if got := m.run("systemctl show --property=Restart --value " + serverUnit); got != want+"\n" {
			m.t.Fatalf("%s has Restart=%q, want %q", serverUnit, got, want)
		}
	}
	expect("no")
	m.run("grep pgproxy.service /proc/$(" + postmaster + ")/cgroup") // init has restarted the server.
	m.moveToOwnUnit()
	m.run("rm /etc/systemd/system/" + serverUnit + ".d/zz-pgproxy.conf && systemctl daemon-reload")
	expect("on-failure")
	m.wait("status has the note", "", "pgproxy status | grep 'restarts of "+serverUnit+".*init --update'")
	m.run("pgproxy init --update --yes")
	expect("no")
	m.wait("the note is gone", "", `s=$(pgproxy status) && ! echo "$s" | grep 'init --update'`)
}
