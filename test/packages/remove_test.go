package packages

import (
	"os"
	"strings"
)

// These constants are results of serviceState.
const (
	enabledAndActive    = "enabled\nactive\n"
	enabledAndInactive  = "enabled\ninactive\n"
	disabledAndInactive = "disabled\ninactive\n"
)

// serviceState returns whether pgproxy.service starts at boot, and whether it is running.
func (m *machine) serviceState() string {
	m.t.Helper()
	return m.run("systemctl is-enabled pgproxy; systemctl is-active pgproxy; true")
}

// enabledUnits lists the links by which systemd starts pgproxy's units at boot. It also works without the unit files.
func (m *machine) enabledUnits() string {
	m.t.Helper()
	return m.run(`find /etc/systemd/system -name 'pgproxy*' -printf '%f\n' | sort`)
}

// remove removes, reinstalls and purges the package of a running service. PostgreSQL is not affected.
func (m *machine) remove() {
	t := m.t
	t.Helper()
	// Simulate an operator who put a data directory inside pgproxy's state directory.
	m.run("install -d -o postgres /var/lib/pgproxy/server; echo 15 >/var/lib/pgproxy/server/PG_VERSION")
	data := func() string {
		return m.run("cd /; sudo -u postgres psql -At -c 'SELECT system_identifier FROM pg_control_system()'; getent passwd postgres; " + postmaster)
	}
	server, config := data(), m.files("/etc/pgproxy")
	m.run("systemctl enable pgproxy-disk")

	m.run("apt-get remove -y pgproxy")
	if out, err := m.try("", "systemctl is-active pgproxy || ls /usr/bin/pgproxy* /usr/lib/systemd/system/pgproxy.service"); err == nil {
		t.Errorf("left after the removal: %s", out)
	}
	if now := m.files("/etc/pgproxy"); now != config {
		t.Errorf("after the removal the configuration is\n%s", now)
	}

	if out := m.run("apt-get install -y " + downloaded); !strings.Contains(out, "sudo systemctl start pgproxy") {
		t.Errorf("the reinstallation does not say how to start the service:\n%s", out)
	}
	if state, units := m.serviceState(), m.enabledUnits(); state != enabledAndInactive || units != "pgproxy-disk.service\npgproxy.service\n" {
		t.Errorf("after the reinstallation the service is %q, and the enabled units are %q", state, units)
	}
	m.run("systemctl start pgproxy")
	m.wait("a client gets in", "", "psql -h localhost -p 9999 -U app -c 'SELECT 1' app")

	m.scriptsAsRPM()

	m.run("systemctl enable pgproxy pgproxy-disk && apt-get purge -y pgproxy")
	if units := m.enabledUnits(); units != "" {
		t.Errorf("after the purge these units are enabled: %q", units)
	}
	if out := m.run("ls -d /etc/pgproxy /var/lib/pgproxy/server/PG_VERSION 2>/dev/null || true"); out != "/var/lib/pgproxy/server/PG_VERSION\n" {
		t.Errorf("after the purge there is %q, want PostgreSQL's data alone", out)
	}
	if now := data(); now != server {
		t.Errorf("PostgreSQL was\n%s\nis\n%s", server, now)
	}
}

// scriptsAsRPM runs the maintainer scripts with the arguments that rpm gives them in an upgrade, a removal and a
// reinstallation. The service is running before, and is stopped and disabled afterwards.
func (m *machine) scriptsAsRPM() {
	t := m.t
	t.Helper()
	script := func(name, versions string) string {
		t.Helper()
		text, err := os.ReadFile(source + "/packaging/" + name + ".sh")
		if err != nil {
			t.Fatal(err)
		}
		return m.runWithInput(string(text), "sh -s "+versions)
	}
	config := m.files("/etc/pgproxy")

	script("postinstall", "2")
	script("preremove", "1")
	script("postremove", "1")
	if state := m.serviceState(); state != enabledAndActive {
		t.Errorf("after an upgrade by rpm the service is %q", state)
	}

	script("preremove", "0")
	script("postremove", "0")
	if state, units := m.serviceState(), m.enabledUnits(); state != disabledAndInactive || units != "" {
		t.Errorf("after a removal by rpm the service is %q, and the enabled units are %q", state, units)
	}
	if now := m.files("/etc/pgproxy"); now != config {
		t.Errorf("after a removal by rpm the configuration is\n%s", now)
	}

	if out := script("postinstall", "1"); !strings.Contains(out, "will not start at boot") {
		t.Errorf("a reinstallation by rpm does not say that the service is disabled:\n%s", out)
	}
}
