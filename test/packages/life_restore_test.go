package packages

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// takeBackup takes a base backup of the primary when the status is clean.
func (l *life) takeBackup() {
	l.onEach("has a clean status", l.checkStatus)
	l.sh(l.primary, "take_backup")
}

// pointInTime makes a mistake, and returns to the time before it. Without an archive, it returns to a base backup.
func (l *life) pointInTime() {
	p := readProcedure(l.t, "recovery-by-hand.md", "The whole cluster")
	if !l.archives() {
		l.takeBackup()
	}
	target := l.now()
	l.mustAsk(l.application(virtualIP+":9999"), "DROP TABLE log")
	l.awaitArchive()

	l.everywhere(p.step(1))
	l.everywhere(p.step(2))
	if restore := p.step(3, exampleTarget, target); l.has("pgbackrest") {
		l.sh("h1", restore)
	} else {
		l.sh("h1", "unpack_backup '"+target+"'")
	}
	l.foundAgain(p)
	l.takeBackup()
	l.everywhere("rm -rf $DATA.before $TABLESPACE.before /disk/wal/*.before /var/lib/pgproxy.before")
	l.want.unloggedLost = true
}

// foundAgain follows the recovery by hand from the start of the restored server h1 until the others are rebuilt.
func (l *life) foundAgain(p *procedure) {
	start, query := cutLastLine(p.step(4))
	l.sh("h1", start)
	l.until("the recovery has ended", func() error { return l.succeeds("h1", query+" | grep -x ' f'") })
	l.everywhere(p.step(5))
	start, create, _ := strings.Cut(p.step(6), "\n")
	l.everywhere(start)
	create, status := cutLastLine(create)
	if l.has("two-hosts") {
		create = strings.Replace(create, " h3=10.77.0.13:9000", "", 1)
	}
	l.sh("h1", create+" --yes")
	l.until("h1 is adopted", func() error { return l.succeeds("h1", status+" | grep '^primary h1 '") })
	for line := range strings.Lines(p.step(7)) {
		if !l.has("two-hosts") || !strings.Contains(line, "h3") {
			l.sh(l.oneOf(l.names()), line)
		}
	}
	l.sh("h1", p.step(8))
	l.want.effects = append(l.want.effects, "server_in_unit")
}

func cutLastLine(block string) (first, last string) {
	block = strings.TrimSpace(block)
	i := strings.LastIndex(block, "\n")
	return block[:i], block[i+1:]
}

// restoreElsewhere restores the last base backup and all archived WAL on a machine without pgproxy.
func (l *life) restoreElsewhere() {
	l.newHosts("h4")
	l.sh("h4", "restore_all")
	l.until("the recovery has ended", func() error {
		got, err := l.ask(l.auditor("h4"), "SELECT pg_is_in_recovery()")
		return cmp.Or(err, await.Equal(got, "f\n"))
	})
	if err := l.checkData("h4"); err != nil {
		l.t.Fatal(err)
	}
	l.powerOff("h4")
}

// uninstall follows the manual. PostgreSQL must then boot and replicate by itself.
func (l *life) uninstall() {
	steps := boldSteps(l.t, section(l.t, "uninstall.md", "Uninstalling pgproxy"))
	if len(steps) != 7 {
		l.t.Fatalf("docs/uninstall.md has %d steps, want 7", len(steps))
	}
	l.sh(l.primary, "pgproxy config set failover.synchronous=off")
	l.until("no standby is synchronous", func() error {
		got, err := l.ask(l.auditor(l.primary), "SHOW synchronous_standby_names")
		return cmp.Or(err, await.Equal(got, "\n"))
	})
	l.everywhere(steps[1].block("sudo systemctl disable") + strings.Replace(steps[2].block("sudo pgproxy server psql"), "h1", l.primary, 1))
	const psql = "pgproxy server psql -v ON_ERROR_STOP=1 -d "
	l.hosts[l.primary].runWithInput(steps[3].block("DROP EVENT"), psql+"app")
	l.hosts[l.primary].runWithInput(steps[3].block("DROP EVENT")+steps[3].block("DROP OWNED"), psql+"postgres")
	for _, name := range l.names() {
		l.sh(name, strings.Join(slices.Concat(steps[4].blocks, steps[5].blocks), ""))
	}
	if l.has("pgdg") || l.has("red-hat") {
		l.everywhere(strings.Replace(steps[6].block("sudo dnf"), "dnf remove", "dpkg --remove", 1))
	} else {
		l.all(func(_ string, m *machine) { m.follow("y\n", steps[6].block("sudo apt-get purge")) })
	}
	l.everywhere("! find /etc/systemd/system -type f -path '*pgproxy*' | grep .")

	names := l.names()
	for _, name := range names {
		l.shutDown(name)
	}
	l.powerOn(names...)
	l.onEach("has the data", l.checkData)
	l.checkUnlogged()
	l.changeData(addressOf(l.primary) + ":5432")
	l.awaitArchive()
	l.onEach("has the change", l.checkData)
	l.compare("settings", l.checkSettings)
	l.compare("rules", func(name string) error { return l.checkAccess(addressOf(name) + ":5432") })
	l.onEach("has no unused slot", func(name string) error {
		got, err := l.ask(l.auditor(name), "SELECT slot_name FROM pg_replication_slots WHERE NOT active")
		return cmp.Or(err, await.Equal(got, ""))
	})
}
