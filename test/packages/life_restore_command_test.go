package packages

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// exampleTarget is the recovery target in the manual.
const exampleTarget = "2026-12-22 14:05:00+00"

// now returns a recovery target between the commits so far and the next one.
func (l *life) now() string {
	return strings.TrimSpace(l.mustAsk(l.auditor(l.primary), "SET timezone = UTC; SELECT clock_timestamp()"))
}

// mustSay runs commands on a host, and fails unless their output has the given text.
func (l *life) mustSay(name, commands, want string) {
	l.t.Helper()
	if got := l.sh(name, commands); !strings.Contains(got, want) {
		l.t.Fatalf("%s: %s prints\n%swant %q", name, commands, got, want)
	}
}

// restore follows the manual's procedure with pgproxy restore. It cancels one restore. The next one tries a wrong time
// and then the right one, with a power cut in between. Without an archive, each attempt returns to a base backup.
func (l *life) restore() {
	p, host := readProcedure(l.t, "backups.md", "Point-in-time recovery"), l.primary
	confirmed := func(number int) string { return strings.TrimSpace(p.step(number)) + " --yes" }
	attempt := func(target string, rows int) {
		l.sh(host, confirmed(1))
		if restore := p.step(2, exampleTarget, target, "-u postgres", "-u "+l.owner); l.has("pgbackrest") {
			l.sh(host, restore)
		} else {
			l.sh(host, "unpack_backup '"+target+"'")
		}
		out := l.sh(host, p.step(3))
		if !l.archives() {
			rows = l.want.changes
		} else if !strings.Contains(out, "the last replayed commit was at") {
			l.t.Fatalf("the attempt prints\n%swant the time of the last commit", out)
		}
		l.mustSay(host, "pgproxy server psql -Atc 'SELECT pg_is_in_recovery()::text'", "true")
		if unlock := "pgproxy restore try --unlock"; strings.Contains(out, unlock) {
			l.sh(host, unlock)
		}
		l.mustSay(host, "pgproxy server psql -d app -xAtc 'SELECT count(*) FROM log'", fmt.Sprintf("count|%d\n", rows))
	}
	early, earlyRows := l.now(), l.want.changes
	earlyWAL := l.mustAsk(l.auditor(host), "SELECT concat_ws(' ', left(pg_walfile_name(at), 8), at) FROM pg_current_wal_lsn() at")
	l.changeData(virtualIP + ":9999")
	if !l.archives() {
		l.takeBackup()
	}
	l.mustSay(l.standbys()[0], "! "+confirmed(1), "the primary is "+host)
	attempt(early, earlyRows)
	l.until("status names the next step", func() error {
		return l.succeeds(l.standbys()[0], "pgproxy status | grep 'a restore keeps all clients out; inspect the recovered data'")
	})
	l.mustSay(host, "old=$(echo $DATA.pgproxy-before-*); mv $old/PG_VERSION /root; ! pgproxy restore cancel --yes; mv /root/PG_VERSION $old", "move the others there again")
	l.sh(host, "pgproxy restore cancel --yes")
	l.onEach("has a clean status", l.checkStatus)
	l.onEach("has the data", l.checkData)
	if got := l.timeline(); got != l.want.timeline {
		l.t.Fatalf("the timeline is %s after the cancellation, want %s", got, l.want.timeline)
	}

	if l.has("pgbackrest") { // A recovery along the newest timeline would now end at the early time.
		l.sh(host, "set -- "+earlyWAL+`file=/tmp/$(printf %08X $((0x$1 + 1))).history
			{ cat $DATA/pg_wal/$1.history || true; printf '%d\t%s\ta copy\n' 0x$1 $2; } >$file
			chmod 644 $file; as_owner pgbackrest --stanza=main archive-push $file`)
	}
	right := l.now()
	l.mustAsk(l.application(virtualIP+":9999"), "DROP TABLE log") // Only the command archives this commit.
	attempt(early, earlyRows)
	l.powerCut()
	l.until("the restore can continue", func() error { return l.succeeds(host, confirmed(1)+" --dry-run") })
	if l.has("pgbackrest") {
		// The command withholds the last WAL file of the running version. An earlier version may have a higher timeline.
		archive := fmt.Sprintf("/nfs/pgbackrest/archive/main/%d-*/*/", l.version)
		l.sh(host, confirmed(1)+"; as_owner pgbackrest --stanza=main restore --target-timeline=current --recovery-option='restore_command="+
			`test %f != '$(ls `+archive+` | grep -E '^\w{24}-' | sort | tail -n 1 | cut -c -24)' && pgbackrest --stanza=main archive-get %f %p'`)
		l.mustSay(host, p.step(3), "the first missing or damaged file is")
		l.mustSay(host, "! "+confirmed(4), "add --accept-loss")
	}
	attempt(right, l.want.changes)
	l.sh(host, confirmed(4)+"; "+confirmed(4))
	l.check()
	l.sh(host, "ls $DATA.pgproxy-before-*/PG_VERSION; "+confirmed(5)+"; ! ls -d $DATA.pgproxy-before-*")
	// No new backup follows, so restoreElsewhere needs every timeline from the archive.
	l.failover()
	l.want.effects = nil
}

// TestRestoreAfterARestore returns to commits that an accepted restore has discarded. Before that, the command meets a
// cluster without a majority and a failing archive.
func TestRestoreAfterARestore(t *testing.T) {
	const begin = "pgproxy restore begin --yes"
	l := shortLife(t, "pgdg", "two-hosts")
	defer l.reportFailure()
	p, early := readSomeSteps(t, "backups.md", "Point-in-time recovery"), l.now()

	l.sh("h2", "systemctl kill --kill-who=main -s STOP pgproxy")
	l.until("h1 refuses a restore", func() error { return l.succeeds("h1", "! "+begin+" --dry-run") })
	l.mustSay("h1", "! "+begin, `see "Recovery by hand"`)
	l.sh("h2", "systemctl kill --kill-who=main -s CONT pgproxy")
	l.check()

	host := l.primary
	l.sh(host, "as_owner touch $DATA/recovery.signal")
	l.until("status reports the file", func() error {
		return l.succeeds(host, "pgproxy status | grep 'the running primary has recovery.signal'")
	})
	l.sh(host, "rm $DATA/recovery.signal")
	l.sh(host, "chmod 0 /nfs/pgbackrest")
	l.changeData(virtualIP + ":9999")
	segment := strings.TrimSpace(l.mustAsk(l.auditor(host), "SELECT pg_walfile_name(pg_switch_wal())"))
	l.mustSay(host, begin, "WAL files, from "+segment)
	l.sh(host, "chmod 700 /nfs/pgbackrest; pgproxy restore cancel --yes")
	l.check()

	right, timeline := l.now(), strings.TrimSpace(l.timeline())
	l.mustAsk(l.application(virtualIP+":9999"), "DROP TABLE log")
	l.mustSay(host, begin, "the server has archived all its WAL")
	l.sh(host, p.step(2, exampleTarget, early)+"pgproxy restore try; pgproxy restore accept --yes")
	l.onEach("has a clean status", l.checkStatus)
	if l.checkData(host) == nil {
		t.Fatal("the first restore has all commits, want only the early ones")
	}
	l.sh(host, begin+"; "+p.step(2, exampleTarget, right)+"pgproxy restore try --timeline $((0x"+timeline+")); pgproxy restore accept --yes")
	l.want.effects = []string{"archive_hole"} // The agent's record of the archive belongs to the abandoned timeline.
	l.check()
	l.sh(host, "pgproxy restore finish --yes; ! ls -d $DATA.pgproxy-before-*")
}

// TestRestoringHostIsLost loses the majority together with a host that is moving its data aside.
func TestRestoringHostIsLost(t *testing.T) {
	const cancel = "pgproxy restore cancel --host-is-lost"
	l := shortLife(t, "pgdg", "two-hosts")
	defer l.reportFailure()
	l.sh("h1", `pgproxy restore begin --yes; mv $DATA.pgproxy-before-*/pg_xact $DATA
		grep -l '"aside":true' /var/lib/pgproxy/agent/*.json | xargs sed -i 's/"aside":true/"aside":false/'`)
	l.powerOff("h1")
	l.until("status advises a takeover", func() error { return l.succeeds("h2", "pgproxy status | grep 'run pgproxy takeover'") })
	l.mustSay("h2", "pgproxy takeover --accept-loss --yes", cancel)
	l.sh("h2", cancel+" --yes")
	l.awaitOtherPrimary("h1")
	if err := l.checkData("h2"); err != nil {
		t.Fatal(err)
	}
	l.powerOn("h1")
	l.until("h1 has rejoined", func() error { return l.succeeds("h1", "pgproxy restore finish --dry-run") })
	l.sh("h1", "pgproxy restore finish --yes; ! ls -d $DATA.pgproxy-before-*")
}

// TestSecondRecoveryByHand checks that a recovery does not follow the timeline that an earlier attempt has archived.
func TestSecondRecoveryByHand(t *testing.T) {
	l := shortLife(t, "pgdg", "two-hosts")
	defer l.reportFailure()
	p, early := readSomeSteps(t, "recovery-by-hand.md", "The whole cluster"), l.now()
	l.check()
	right := l.now()
	l.mustAsk(l.application(virtualIP+":9999"), "DROP TABLE log")
	l.everywhere(p.step(1))
	l.everywhere(p.step(2))
	const again = `pgproxy server stop; find "$DATA" -mindepth 1 -delete; `
	tomorrow := time.Now().AddDate(0, 0, 1).Format(time.DateTime) + "+00"
	l.mustSay("h1", p.step(3, exampleTarget, tomorrow)+"! pgproxy server start", "recovery ended before configured recovery target")
	l.sh("h1", again+p.step(3, exampleTarget, early)+p.step(4)+"pgproxy server psql -c 'SET synchronous_commit = local' -c ANALYZE")
	l.mustSay("h1", again+p.step(3, exampleTarget, right)+p.step(4), "the last replayed commit was at")
	if err := l.checkData("h1"); err != nil {
		t.Fatal(err)
	}
}

// shortLife returns a cluster with the given values that has a backup of pgBackRest.
func shortLife(t *testing.T, values ...string) *life {
	pgtest.Long(t)
	t.Parallel()
	newDeb(t)
	l := newLife(t, append(values, "pgbackrest", "locale-c"))
	defer l.reportFailure()
	l.firstServer()
	l.found()
	l.check()
	return l
}

// TestMajorBackupFromBefore returns to a backup of the old version after a finished upgrade.
func TestMajorBackupFromBefore(t *testing.T) {
	l := shortLife(t, "debian", "three-hosts", "to-18", "link-standby")
	defer l.reportFailure()
	old, target := l.layout, l.now()
	label := strings.TrimSpace(l.sh("h1", "readlink /nfs/pgbackrest/backup/main/latest"))
	l.mustAsk(l.application(virtualIP+":9999"), "DROP TABLE log")
	l.do("major-upgrade", (*life).majorUpgrade)
	l.do("finish", (*life).finish)

	byHand, back := readProcedure(t, "recovery-by-hand.md", "The whole cluster"), readProcedure(t, "recovery-by-hand.md", "A backup from before a major upgrade")
	restore := strings.TrimSpace(byHand.step(3, exampleTarget, target)) + " " + back.step(5, "20261222-020000F", label)
	l.sh("h1", "pgproxy restore begin --yes; "+restore)
	for _, command := range []string{"restore try", "server start"} {
		l.mustSay("h1", "! pgproxy "+command, "has data of PostgreSQL 15, but this host runs PostgreSQL 18")
	}
	l.sh("h1", "pgproxy restore cancel --yes")
	l.onEach("has a clean status", l.checkStatus)

	l.everywhere(byHand.step(1))
	l.everywhere(byHand.step(2) + back.step(3) + back.step(4))
	l.layout = old
	l.sh("h1", restore)
	l.foundAgain(byHand)
	l.sh("h1", back.step(6)+"take_backup")
	l.everywhere(strings.TrimSpace(back.step(7)) + " --yes")
	l.check()
}
