package packages

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// upgradeSteps are the steps of a major upgrade, in their order. Other steps can come between them.
var upgradeSteps = []string{"rollback", "major-upgrade", "finish"}

// upgradable reports whether the manual promises pgproxy upgrade for the drawn server.
func (d draw) upgradable() bool { return !d.has("two-hosts") && !d.has("mount-point") }

// surelyUpgrades also rules out Debian 13, whose newest build of version 17 may be too new for the available build of 18.
func (d draw) surelyUpgrades() bool { return d.upgradable() && !d.has("debian-13") }

// nextLayout returns the layout after the major upgrade.
func (l *life) nextLayout() layout {
	if l.has("to-17") && l.release().packaged < 17 {
		return layoutOf(l.draw, 17)
	}
	return layoutOf(l.draw, 18)
}

// upgradeCommand returns a command of the manual for the drawn version.
func (l *life) upgradeCommand(command string) string {
	return strings.ReplaceAll(strings.TrimSpace(command), "18", fmt.Sprint(l.nextLayout().version)) + " --yes"
}

// prepareUpgrade installs and prepares the new version on each host. It returns the command that starts the upgrade,
// or "" if prepare or the rehearsal was refused.
func (l *life) prepareUpgrade() string {
	const page, archiving = "upgrades.md", "WAL archiving during an upgrade"
	p := readSomeSteps(l.t, page, "PostgreSQL major upgrade")
	_, prepare := cutLastLine(p.step(1))
	switch text := section(l.t, page, archiving, "--before-archiving '"); {
	case l.has("cp"): // The manual's command would overwrite files.
		prepare += ` --set archive_command="$(V=` + fmt.Sprint(l.nextLayout().version) + `; . /nfs/host.sh; archive_command)"`
	case l.has("pgbackrest"):
		prepare += regexp.MustCompile(` --before-archiving '.*'`).FindString(text)
	}
	next := *l
	next.layout = l.nextLayout()
	next.everywhere("install_next_version")
	for _, name := range l.names() {
		if _, done := l.command(name, l.upgradeCommand(prepare)); !done {
			return ""
		}
	}
	if l.upgradable() && !l.surelyUpgrades() {
		if _, done := l.command(l.primary, l.upgradeCommand(p.step(2))+" --dry-run"); !done {
			return ""
		}
	}
	if l.has("link-standby") {
		return l.upgradeCommand(p.step(2)) + " --link-standby"
	}
	return l.upgradeCommand(p.step(2))
}

// killConversion passes on the output of pgproxy upgrade, and kills the pg_upgrade that converts the primary.
const killConversion = ` 2>&1 | while read -r line; do echo "$line"; case $line in *'upgrade: convert'*)
	timeout 60 sh -c 'until pid=$(grep -lsx pg_upgrade /proc/*/comm); do sleep 0.05; done; kill -9 $(echo "$pid" | cut -d/ -f3)' ;; esac; done`

// rollback makes an upgrade fail. The old primary must return with all its rows.
func (l *life) rollback() {
	upgrade := l.prepareUpgrade()
	if upgrade == "" || !l.upgradable() {
		l.mustBeRefused(upgrade)
		return
	}
	if out, _ := l.command(l.primary, upgrade+killConversion); !strings.Contains(out, fmt.Sprint("rolled back to PostgreSQL ", l.version)) {
		l.t.Fatalf("the upgrade was not rolled back:\n%s", out)
	}
}

func (l *life) mustBeRefused(upgrade string) {
	if upgrade == "" {
		return
	}
	if out, done := l.command(l.oneOf(l.names()), upgrade); done {
		l.t.Fatalf("the manual says that this upgrade is refused:\n%s", out)
	}
}

// remainingWork matches the statements that pgproxy upgrade leaves to the operator.
var remainingWork = regexp.MustCompile(`to do: in the database (\S+), [^:]*: (.*;)`)

func (l *life) majorUpgrade() {
	upgrade := l.prepareUpgrade()
	if upgrade == "" || !l.upgradable() {
		l.mustBeRefused(upgrade)
		return
	}
	out := l.plannedChange(l.oneOf(l.names()), upgrade, l.primary) // The command orders the rebuild of the standbys.
	if strings.Contains(out, notLinked) {
		l.t.Fatalf("the standby was rebuilt, want it linked:\n%s", out)
	}
	l.layout, l.want.build = l.nextLayout(), ""
	if l.has("pgbackrest") { // The manual says to change pg1-path only when the old version's WAL is archived.
		l.until("status names the command that waits for pg1-path", func() error { return l.succeeds(l.primary, "pgproxy status | grep before-archiving") })
	}
	l.everywhere("after_upgrade")
	for _, work := range remainingWork.FindAllStringSubmatch(out, -1) {
		l.t.Logf("following the advice: %s", work[0])
		l.hosts[l.primary].runWithInput(work[2], "pgproxy server psql -v ON_ERROR_STOP=1 -d "+work[1])
	}
	// The new version's programs bring their own C library, as after an upgrade of the operating system.
	l.want.timeline, l.want.effects = "00000001\n", []string{"archive_hole", "collation_changed"}
	if l.archives() {
		l.until("the new version archives", func() error { return l.succeeds(l.primary, "pgproxy server psql -Atc 'SHOW archive_command' | grep .") })
		l.hosts[l.primary].awaitFinding("archive_hole")
	}
	l.until("the advice of status has refreshed the collation", func() error {
		const stale = "SELECT datname FROM pg_database WHERE datname = 'app' AND datcollversion <> pg_database_collation_actual_version(oid)"
		return errors.Join(l.checkStatus(l.primary), await.Equal(l.mustAsk(l.auditor(l.primary), stale), ""))
	})
	const outdated = "SELECT name FROM pg_available_extensions WHERE installed_version <> default_version"
	if got := l.mustAsk(l.auditor(l.primary), outdated); got != "" {
		l.t.Fatalf("pgproxy upgrade has not asked to update these extensions:\n%s%s", got, out)
	}
}

// finish deletes the old version, or gives up an upgrade that was refused.
func (l *life) finish() {
	command := l.upgradeCommand(readSomeSteps(l.t, "upgrades.md", "PostgreSQL major upgrade").step(4))
	gone := layoutOf(l.draw, l.release().packaged)
	if l.version == gone.version {
		gone = l.nextLayout()
	}
	for _, name := range l.names() {
		l.command(name, command)
		l.sh(name, "! ls -d "+gone.data+"/PG_VERSION && ! ls -d "+gone.conf+"/postgresql.conf && ! ls -d "+gone.data+".pgproxy-rollback*")
	}
}
