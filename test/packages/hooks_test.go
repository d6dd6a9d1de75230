package packages

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// recipe installs the script in a section of the manual, and returns its entry of on_event. The pairs of old and
// new strings adapt the script to the test.
func (m *machine) recipe(text string, oldNew ...string) (entry string) {
	m.t.Helper()
	parts := regexp.MustCompile("(?s)`(/usr/local/bin/[^`]+)`.*?```sh\n(.*?)```.*?```yaml\non_event:\n(.*?)```").FindStringSubmatch(text)
	if parts == nil {
		m.t.Fatalf("want a path, a script and an entry of on_event in:\n%s", text)
	}
	m.runWithInput(strings.NewReplacer(oldNew...).Replace(parts[2]), fmt.Sprintf("cat >%s; chmod 755 %[1]s", parts[1]))
	return parts[3]
}

// TestHookRecipes runs the manual's hooks under the packaged unit. Exim and Alertmanager listen on the loopback
// interface of the machine, and pass nothing on.
func TestHookRecipes(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	m := boot(t, network(t), "h1", withReceivers)
	m.run(`set -e; : >/etc/resolv.conf
		echo 'ARGS="--web.listen-address=127.0.0.1:9093 --cluster.listen-address="' >/etc/default/prometheus-alertmanager
		echo '{route: {receiver: none}, receivers: [{name: none}]}' >/etc/prometheus/alertmanager.yml
		grep -q "^dc_eximconfig_configtype='local'" /etc/exim4/update-exim4.conf.conf
		systemctl unmask exim4 prometheus-alertmanager; systemctl start exim4 prometheus-alertmanager`)
	m.put(deb)
	m.server()
	m.run("apt-get install -y " + downloaded)
	m.installPooler()
	m.wait("Alertmanager is ready", "", "curl -sf http://127.0.0.1:9093/-/ready")

	const config = "/etc/pgproxy/pgproxy.yaml"
	entries := m.recipe(section(t, "monitoring.md", "Mail", "`/usr/local/bin/"), "dba@example.com", "postgres@localhost") +
		m.recipe(section(t, "monitoring.md", "Alertmanager", "`/usr/local/bin/"))
	m.runWithInput("on_event:\n"+entries, "cat >>"+config+"; pgproxy reload")
	test := documented(t, "monitoring.md", "Testing the hooks", "sudo pgproxy events test")
	if got, want := m.run(test), "h1 delivered a test event to on_event[0], on_event[1]\n"; got != want {
		t.Errorf("%s prints %q, want %q", test, got, want)
	}
	mail := func(subject string) {
		t.Helper()
		m.wait("a mail about "+subject, "", "grep '^Subject: pgproxy: main: "+subject+"' /var/mail/postgres")
	}
	alerts := func(want string) {
		t.Helper()
		m.wait("the alerts are "+want, "", `curl -sf http://127.0.0.1:9093/api/v2/alerts | jq -r 'map(.labels | .problem // .alertname) | sort | join(" ")' |
			tee /dev/stderr | grep -qx '`+want+"'")
	}
	mail("test event from h1")
	alerts("pgproxy_test")

	m.run("echo 'nonsense: 1' >>" + config)
	mail("h1 has the problem file_faulty")
	alerts("configuration file_faulty pgproxy_test") // an error in the file raises two problems
	m.run("sed -i '$d' " + config)
	mail("h1 no longer has the problem file_faulty")
	alerts("pgproxy_test")

	// sendmail works for pgproxy's user, but not inside the service.
	m.run("cd /; echo text | sudo -u postgres /usr/sbin/sendmail postgres@localhost")
	m.run("echo '  - command: [/usr/sbin/sendmail, postgres@localhost]' >>" + config + "; pgproxy reload")
	if got, err := m.try("", test); err == nil || !strings.Contains(got, "on_event[2] has failed on h1") || !strings.Contains(got, "Permission denied") {
		t.Errorf("with sendmail, %s prints %q, %v; want a failure of on_event[2] with its reason", test, got, err)
	}
	m.run("echo '    retries: 0' >>" + config + "; pgproxy reload; echo 'nonsense: 1' >>" + config)
	mail("h1 has the problem hook_failing")
	m.wait("status gives the reason", "", `pgproxy status | grep 'events are not delivered: on_event\[2\]: .*Permission denied'`)
	if got, err := m.try("", "sudo -u nobody pgproxy events test"); err == nil || !strings.Contains(got, "ermission denied") || strings.Contains(got, "on_event") {
		t.Errorf("for another user, the command prints %q, %v; want a refusal", got, err)
	}
}
