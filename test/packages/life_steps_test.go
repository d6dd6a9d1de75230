package packages

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// A lifeStep is an event in a life. It begins with a healthy cluster, and life.check follows it.
type lifeStep struct {
	name  string
	lives int // how many of the twelve lives have the step
	do    func(*life)
}

var lifeSteps = []lifeStep{
	{"config-set", 7, (*life).configSet},
	{"failover", 8, (*life).failover},
	{"restart", 5, (*life).restart},
	{"recover", 8, (*life).recover},
	{"reboot", 7, (*life).reboot},
	{"replace-host", 6, (*life).replaceHost},
	{"leave", 5, (*life).leave},
	{"point-in-time", 5, (*life).pointInTime},
	{"restore", 5, (*life).restore},
	{"minor-upgrade", 5, (*life).minorUpgrade},
	{"rollback", 4, (*life).rollback},
	{"major-upgrade", 12, (*life).majorUpgrade},
	{"finish", 12, (*life).finish},
}

// firstServer boots the hosts, and creates the server on h1 that is in use before pgproxy.
func (l *life) firstServer() {
	names := []string{"h1", "h2", "h3"}
	if l.has("two-hosts") {
		names = names[:2]
	}
	l.newHosts(names...)
	if l.has("locale-icu") && l.version < 15 {
		l.t.Logf("locale-icu has no effect: a database of PostgreSQL %d cannot have that provider", l.version)
	}
	l.sh("h1", "first_server")
	l.createData()
	l.changeData(addressOf("h1") + ":5432")
	var err error
	if l.want.settings, err = l.readSettings("h1"); err != nil {
		l.t.Fatal(err)
	}
}

func (l *life) found() {
	l.everywhere("dpkg -i " + downloaded)
	printed := l.initAndJoin(founding{beforeJoin: "prepare_standby; ", run: l.sh})
	if _, raised, ok := strings.Cut(printed, "max_connections = '"); ok {
		l.want.settings["max_connections"], _, _ = strings.Cut(raised, "'")
	}
	l.want.settings["wal_log_hints"] = "on" // pg_rewind needs it, so init sets it.
	l.want.settings["hot_standby_feedback"] = "on"
	if !l.has("group-access") { // A private key would break the backups of the group.
		l.want.settings["ssl"] = "on"
	}
	if !l.archives() {
		return
	}
	if l.has("archive-shared") {
		command := strings.TrimSpace(l.sh("h1", "archive_command"))
		set := documented(l.t, "backups.md", "WAL archiving", "sudo pgproxy config set")
		l.command("h1", strings.Replace(set, "...", command, 1))
		l.want.settings["archive_mode"], l.want.settings["archive_command"] = "on", l.withoutVersion(command)
		l.want.effects = []string{"archive_hole"} // The restart promotes a standby of a primary that did not archive.
	}
	l.takeBackup()
	if l.hasRebuildCommand() {
		l.setRebuildCommand()
	}
}

// setRebuildCommand follows the manual's recipe for pgBackRest.
func (l *life) setRebuildCommand() {
	p := readProcedure(l.t, "backups.md", "Rebuild from a backup")
	l.sh("h1", p.step(1))
	l.want.settings["restore_command"] = "pgbackrest --stanza=main archive-get %f %p"
	for _, name := range l.names() {
		l.hosts[name].runWithInput("  "+p.step(2), "sed -i '/^agent:$/r /dev/stdin' /etc/pgproxy/pgproxy.yaml")
		l.sh(name, "grep rebuild_command /etc/pgproxy/pgproxy.yaml; systemctl restart pgproxy")
		l.onEach("has a clean status", l.checkStatus)
	}
}

// configSet raises a limit, which needs a restart, and changes keys of pgproxy.
func (l *life) configSet() {
	set := documented(l.t, "administration.md", "Change PostgreSQL settings", "sudo pgproxy config set")
	l.command(l.oneOf(l.names()), set+" postgresql.work_mem=7MB pool.size=17 failover.synchronous=on")
	l.want.settings["max_connections"], l.want.settings["shared_buffers"], l.want.settings["work_mem"] = "150", "160MB", "7MB"
	l.want.shared = []string{"size: 17", `synchronous: "?on`}
}

func (l *life) failover() {
	l.sh(l.primary, "kill -9 $(head -n 1 $DATA/postmaster.pid)")
	l.awaitOtherPrimary(l.primary)
	l.want.effects = []string{"archive_hole"}
}

// awaitOtherPrimary waits until all hosts see a primary, which must not be the named one.
func (l *life) awaitOtherPrimary(old string) {
	l.t.Helper()
	l.onEach("sees another primary than "+old, func(name string) error {
		s, err := l.hosts[name].status()
		if now := s.Primary(); err == nil && (now == "" || now == old) {
			err = fmt.Errorf("the primary is %q, with the problems %+v", now, s.Trouble)
		}
		return err
	})
}

func (l *life) restart() {
	servers, option := l.names(), l.oneOf([]string{"", "", "--keep-primary", "NODE"})
	if option == "NODE" {
		option = l.oneOf(servers)
		servers = []string{option}
	}
	l.replacesEach(servers, "head -n 3 $DATA/postmaster.pid", func() {
		l.command(l.oneOf(l.names()), documented(l.t, "administration.md", "Rolling restart", "pgproxy restart")+" --yes "+option)
	})
	if l.onEach("has a clean status", l.checkStatus); l.has("unlogged") && l.timeline() != l.want.timeline {
		l.t.Fatal("the restart has changed the primary, want it kept for the rows of the unlogged table")
	}
}

func (l *life) recover() {
	command, name := documented(l.t, "administration.md", "Rebuild a server", "pgproxy recover"), l.oneOf(l.standbys())
	l.replacesEach([]string{name}, "stat -c %z $DATA/PG_VERSION", func() {
		l.command(l.oneOf(l.names()), strings.Replace(command, "h1", name, 1)+" --yes")
	})
	if label := l.sh(name, "grep ^LABEL $DATA/backup_label.old"); strings.Contains(label, "pgBackRest") != l.restoresStandbys() {
		l.t.Fatalf("%s has %q, want a backup of pgBackRest = %t", name, label, l.restoresStandbys())
	}
	if l.hasRebuildCommand() {
		l.onEach("has a clean status", l.checkStatus)
		p := readProcedure(l.t, "recovery-by-hand.md", "Delta restore of a standby")
		l.sh(name, p.step(1, "h3", name)+p.step(2)+p.step(3, "h3", name))
	}
}

// replacesEach checks that a step changes the output of a command on each of the named hosts.
func (l *life) replacesEach(names []string, command string, step func()) {
	l.t.Helper()
	before := map[string]string{}
	for _, name := range names {
		before[name] = l.sh(name, command)
	}
	step()
	for _, name := range names {
		if l.sh(name, command) == before[name] {
			l.t.Fatalf("%s still prints %q on %s", command, before[name], name)
		}
	}
}

// reboot reboots each host in turn. A primary moves to another host first.
func (l *life) reboot() {
	names := l.names()
	for _, i := range l.random.Perm(len(names)) {
		l.shutDown(names[i])
		l.awaitOtherPrimary(names[i])
		l.powerOn(names[i])
		l.onEach("has a clean status", l.checkStatus)
	}
}

// leave removes the primary's host from the cluster. A new machine then joins under its name.
func (l *life) leave() {
	name, command := l.primary, documented(l.t, "administration.md", "Remove a host", "sudo pgproxy leave")+" --yes"
	if l.has("unlogged") {
		l.hosts[name].refuses(command, "--lose-unlogged")
		command += " --lose-unlogged"
	}
	l.plannedChange(name, command, l.names()...)
	if state := l.sh(name, "retired_state"); !strings.Contains(state, "shut down") {
		l.t.Fatalf("rule 21: the server that has left has %q, want a clean shutdown", state)
	}
	l.powerOff(name)
	l.awaitOtherPrimary(name)
	l.joinNewMachine(name, l.oneOf(l.names()))
}

// replaceHost loses a host for good. If that leaves the standby of two hosts, status advises a takeover.
func (l *life) replaceHost() {
	lost := l.oneOf([]string{l.primary, l.oneOf(l.standbys())})
	l.powerOff(lost)
	other := l.oneOf(l.names())
	if l.has("two-hosts") && lost == l.primary {
		var advised string
		l.until("status advises a takeover", func() error {
			out, _ := l.hosts[other].try("", "pgproxy status | grep 'run pgproxy takeover here'")
			advised = advice.FindString(out)
			return await.Equal(advised, "pgproxy takeover")
		})
		l.command(other, advised+" --yes")
	}
	if l.awaitOtherPrimary(lost); lost == l.primary {
		l.want.effects = []string{"archive_hole"}
	}
	l.until(lost+" is reported as down", func() error { return l.succeeds(other, "pgproxy nodes | grep '^"+lost+" .* down '") })
	l.joinNewMachine(lost, other)
}

// joinNewMachine boots a new machine with the given name, and joins it with a token from the other host.
func (l *life) joinNewMachine(name, other string) {
	p := readProcedure(l.t, "administration.md", "Replace a host")
	l.newHosts(name)
	l.sh(name, "prepare_standby; cd; "+l.forRelease(p.step(2)))
	token := regexp.MustCompile(`--token (\w+)`).FindStringSubmatch(l.sh(other, p.step(3)))
	if token == nil {
		l.t.Fatal("pgproxy token has printed no token")
	}
	l.sh(name, p.step(4, "10.77.0.11", addressOf(other), "TOKEN", token[1]+" --yes"))
}

// minorUpgrade replaces the programs on all hosts at once, while a client writes. No operator restarts the servers.
func (l *life) minorUpgrade() {
	p := readProcedure(l.t, "upgrades.md", "PostgreSQL minor upgrade")
	install, w := l.script(l.updateCommands(p.step(1))), startWriter(l.t, l.client)
	l.all(func(_ string, m *machine) { m.runWithInput("y\n", install) })
	l.onEach("runs the new program", l.checkFiles)
	l.onEach("reports no problem", func(name string) error { return l.succeeds(name, p.step(2)) })
	l.t.Logf("writes paused for %v, with the errors %v", w.stop(), w.failures())
}

// powerCut switches all hosts off at the same moment, and on again.
func (l *life) powerCut() {
	names := l.names()
	l.powerOff(names...)
	l.powerOn(names...)
	l.want.unloggedLost = true
}
