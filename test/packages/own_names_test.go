package packages

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// wrappedServer creates a stopped server whose unit runs a script, so that only the operator knows that unit. Its user and
// its superusers have names of their own.
const wrappedServer = `set -e; cd /; pg_dropcluster --stop 15 main; useradd -m engine; install -d -o engine /srv/db /srv/db/socket
	sudo -u engine /usr/lib/postgresql/15/bin/initdb -N -k -U founder -A trust --auth-host scram-sha-256 /srv/db/data
	echo "unix_socket_directories = '/srv/db/socket'" >>/srv/db/data/postgresql.conf
	echo 'CREATE ROLE keeper SUPERUSER LOGIN' | sudo -u engine /usr/lib/postgresql/15/bin/postgres --single -D /srv/db/data postgres
	printf '#!/bin/sh\nexec /usr/lib/postgresql/15/bin/postgres -D /srv/db/data\n' >/usr/local/bin/run-db; chmod 755 /usr/local/bin/run-db
	printf '[Service]\nUser=engine\nExecStart=/usr/local/bin/run-db\nKillSignal=SIGINT\nKillMode=mixed\nRestart=always\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/db.service
	systemctl enable db`

// TestOwnNames sets up a host with --unit, --os-user and --superuser, and then uses pgproxy server on it.
func TestOwnNames(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	m := bootWithPackage(t, network(t), "h1")
	m.run(wrappedServer)
	refused := func(command, reason string) {
		t.Helper()
		if out, err := m.try("", command); err == nil || !strings.Contains(out, reason) {
			t.Errorf("%s returns %v and prints\n%s\nwant an error with %q", command, err, out, reason)
		}
	}
	const initialize = "pgproxy init --yes --data-directory /srv/db/data "
	refused(initialize+"--unit other", "--unit other.service: want an installed systemd unit")
	refused(initialize+"--os-user postgres", "does not belong to the user postgres")
	m.run(initialize + "--unit db --os-user engine --superuser keeper")

	const want = "db.service engine keeper\nno\ndisabled\nengine\nkeeper\n"
	if got := m.run(`eval "$(pgproxy server layout)"; echo $PG_UNIT $PG_OS_USER $PG_SUPERUSER; systemctl show --value -p Restart -p UnitFileState db
		systemctl show --value -p User pgproxy; pgproxy server psql -Atc 'SELECT user'`); got != want {
		t.Errorf("the layout, the units' properties and the superuser are %q, want %q", got, want)
	}

	m.run("systemctl stop pgproxy && pgproxy server stop && mv /srv/db/data/PG_VERSION /srv/db")
	refused("pgproxy server start", "has no database cluster")
	m.run("mv /srv/db/PG_VERSION /srv/db/data && touch /var/lib/pgproxy/agent/marker.json")
	refused("pgproxy server start", "has not finished rewinding or rebuilding")
	if out := m.run("rm /var/lib/pgproxy/agent/marker.json && pgproxy server start && systemctl is-active db"); !strings.Contains(out, "warning: the server starts as a primary") {
		t.Errorf("without pgproxy, server start prints\n%s\nwant a warning", out)
	}
}

// TestServerStartRefusesFormerPrimary starts a replaced primary by hand, while it is detached.
func TestServerStartRefusesFormerPrimary(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	h1, h2 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2")
	h1.server()
	h1.run("pgproxy init --yes")
	h2.run(h1.invitation())
	h1.run("pgproxy promote h2 --yes && pgproxy detach h1 && pgproxy server stop && rm /var/lib/postgresql/15/main/standby.signal")
	if out, err := h1.try("", "pgproxy server start"); err == nil || !strings.Contains(out, "the primary is h2") {
		t.Fatalf("server start returns %v and prints\n%s\nwant an error that names the primary h2", err, out)
	}
	h1.run("pgproxy attach h1")
	h2.wait("h1 streams", "", "pgproxy status | tee /dev/stderr | grep '^h1 .* up  *standby .*streaming'")
}
