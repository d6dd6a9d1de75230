package packages

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

func (s *site) timedSwitchover() {
	s.makePrimary("h1")
	h3 := s.hosts["h3"]
	command := documented(s.t, "administration.md", "Switchover at a set time", "sudo systemd-run")
	h3.follow("", command+"\nsystemctl stop switchover.timer") // The name must be free again after a cancellation.
	at := time.Now().Add(8 * time.Second).Truncate(time.Second)
	h3.follow("", strings.Replace(command, "2030-01-13 03:00", at.UTC().Format(time.DateTime+" UTC"), 1))
	h3.awaitOutput("pgproxy status", "^primary h2 ")
	if early := time.Until(at); early > 0 {
		s.t.Errorf("the switchover took place %v too early", early)
	}
	h3.awaitOutput("journalctl -u switchover", "switchover.service: Deactivated successfully")
}

// offerUpdate makes apt offer the installed postgresql-15 again, with a higher version. The machines cannot reach a
// mirror, and a mirror does not always have two minor releases. The upgrade runs Debian's real maintainer scripts.
const offerUpdate = `
mkdir -p /srv/updates/tree/DEBIAN; cd /srv/updates
dpkg -L postgresql-15 | grep -v -e '^/\.$' -e /bitcode -e /locale/ | tar -c --no-recursion --ignore-failed-read -T - | tar -x -C tree
dpkg -s postgresql-15 | sed '/^Status:/d; s/^Version:.*/&+next/' >tree/DEBIAN/control
for script in preinst postinst prerm postrm templates config; do
	if [ -e /var/lib/dpkg/info/postgresql-15.$script ]; then cp /var/lib/dpkg/info/postgresql-15.$script tree/DEBIAN/$script; fi
done
dpkg-deb -Znone -b tree next.deb
{ cat tree/DEBIAN/control; echo "Filename: ./next.deb"; echo "Size: $(stat -c %s next.deb)"; echo "SHA256: $(sha256sum <next.deb | cut -d' ' -f1)"; } >Packages
rm -r tree
echo 'deb [trusted=yes] file:/srv/updates ./' >/etc/apt/sources.list`

func (s *site) minorUpgrade() {
	p := readProcedure(s.t, "upgrades.md", "PostgreSQL minor upgrade")
	s.hosts["h1"].run("pgproxy restart --yes") // The package would stop a server that runs in its own unit.
	s.each(func(m *machine) {
		m.follow("", offerUpdate)
		m.follow("y\n", p.step(1))
		m.awaitOutput("dpkg-query -W postgresql-15", `\+next$`)
		m.wait("the server is restarted", "", runsNewProgram)
		m.wait("the status is clean", "", p.step(2))
	})
}

func (s *site) secondSite() {
	p := readProcedure(s.t, "external-replication.md", "A standby at a second site")
	s.makePrimary("h2")
	h1, far := s.hosts["h1"], boot(s.t, s.lab, "h5", debian)
	defer s.extendAll("vip:\n" + p.step(1))()
	s.everywhere(p.step(2))
	far.wait("the address for replication responds", "", "pg_isready -h 10.77.0.102")
	far.follow(h1.run("cat /etc/pgproxy/repl.password")+"\n", p.step(3))
	s.each(func(m *machine) { m.awaitOutput(strings.TrimSpace(p.step(4)), "site2") })

	s.makePrimary("h1")
	h1.run(through("app", "app", "CREATE TABLE after_switchover AS SELECT 'arrived'"))
	far.awaitOutput(locally("app", "TABLE after_switchover"), "^arrived$")

	if err := s.lab.Host("h5").Cut(); err != nil {
		s.t.Fatal(err)
	}
	far.follow("", p.step(5))
	far.run(locally("app", "INSERT INTO after_switchover VALUES ('written')"))
	h1.run(locally("postgres", "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = 'site2'"))
	h1.wait("the slot is dropped", "", locally("postgres", "SELECT pg_drop_replication_slot('site2')"))
}

func (s *site) changeSettings() {
	set := documented(s.t, "administration.md", "Change PostgreSQL settings", "sudo pgproxy config set")
	restart := documented(s.t, "administration.md", "Change PostgreSQL settings", "pgproxy restart") + " --yes"
	for _, to := range []struct{ connections, buffers string }{{"150", "160MB"}, {"100", "128MB"}} {
		s.hosts["h1"].follow("", strings.NewReplacer("150", to.connections, "160MB", to.buffers).Replace(set)+"\n"+restart)
		s.each(func(m *machine) {
			const query = "SELECT current_setting('max_connections'), current_setting('shared_buffers')"
			if got, want := m.run(locally("postgres", query)), to.connections+"|"+to.buffers+"\n"; got != want {
				s.t.Errorf("a server runs with %q, want %q", got, want)
			}
		})
		s.awaitProtected()
	}
}

// excludeAndNotify uses one failover for two procedures. Without the first, the failover would promote h2.
func (s *site) excludeAndNotify() {
	s.makePrimary("h1")
	h1 := s.hosts["h1"]
	notify := readProcedure(s.t, "monitoring.md", "Send a message after a failover")
	s.everywhere(notify.step(1))
	h1.follow("", notify.step(2))
	defer h1.run("pgproxy config unset on_event")

	exclude := readProcedure(s.t, "failover.md", "Prefer or exclude a standby")
	s.each(func(m *machine) {
		m.edit(func(file document) {
			for _, b := range file["backends"].([]any) {
				if b := b.(document); b["name"] == "h2" {
					merge(b, m.parse(exclude.step(1)))
				}
			}
		})
	})
	s.everywhere(exclude.step(2))
	h1.awaitOutput("pgproxy nodes", `^h2 .* async `)
	h1.awaitOutput("pgproxy nodes", `^h3 .* sync `)
	s.awaitProtected()

	h1.run("kill -9 $(" + postmaster + ")")
	h1.awaitHealthy("h3")
	await.Until(s.t, "a host has the message", func(context.Context) error {
		var journals string
		s.each(func(m *machine) { journals += m.run("journalctl -q -o cat -t pgproxy-event") })
		if !regexp.MustCompile(`"kind":"failover".*"to":"h3"`).MatchString(journals) {
			return fmt.Errorf("the journals have:\n%s", journals)
		}
		return nil
	})
}
