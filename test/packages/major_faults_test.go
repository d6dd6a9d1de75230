package packages

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"
)

// These are the victims of an interruption.
const (
	theCommand       = "the command"
	theLeader        = "the leader"
	theAgent         = "the primary's pgproxy"
	theHost          = "the primary's host"
	theProgram       = "pg_upgrade"
	theFrozenProgram = "pg_upgrade, frozen"
)

// These parts of the command's output show that a phase has begun.
var phases = []string{"upgrade begins", "upgrade: drain", "upgrade: barrier", "upgrade: stop", converts, verifies}

const (
	converts  = "upgrade: convert"
	verifies  = "for a test"
	committed = "upgraded to PostgreSQL"
)

// poison kills PostgreSQL 17 when it analyzes a table, which a rehearsal without rows cannot notice. An upgrade that
// survives an interruption is thus rolled back at its very end, and the cluster can be used again.
const poison = `CREATE FUNCTION die() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
	COPY (SELECT WHERE false) TO PROGRAM 'sleep 3; kill -9 $(head -n 1 postmaster.pid); sleep 1; kill -9 $PPID'; END $$;
	CREATE FUNCTION poison(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
	IF current_setting('server_version_num')::int >= 170000 THEN PERFORM public.die(); END IF; RETURN n; END $$;
	CREATE TABLE poisoned AS SELECT 1 n; CREATE INDEX ON poisoned (poison(n))`

// TestMajorInterrupted kills each party of an upgrade in each phase. One version must remain, with every acknowledged row.
func TestMajorInterrupted(t *testing.T) {
	eachShape(t, func(t *testing.T, witness bool) {
		s := newMajorSite(t, 15, witness, "failover: {synchronous: on}\n", func(h1 *machine) { h1.sql("app", poison) })
		s.onServers(func(m *machine) { m.installRelease(17, startingRelease[17]) }) // the second upgrade starts from it
		s.prepare(17, "")
		w := startWriter(t, s.client)
		attempt := func(version int, victim, phase string) string {
			t.Helper()
			out := s.interrupt(version, victim, phase)
			w.AwaitWrite(time.Now())
			return out
		}

		primary := s.primary()
		s.contains("the output", attempt(17, theProgram, converts), "rolled back to PostgreSQL 15")
		s.contains("the output", attempt(17, theFrozenProgram, converts), "the pause has reached its limit")
		if now := s.primary(); now != primary {
			t.Errorf("the primary is %s after failures of pg_upgrade, want %s again", now, primary)
		}
		attempt(17, theCommand, phases[0])
		s.contains("the history", s.hosts["h3"].run("pgproxy history -o json"), "rolled back", "has not shut down in order")
		s.hosts[primary].run("test -e /var/lib/postgresql/15/main.pgproxy-rollback-*/PG_VERSION")
		if len(w.failures()) > 0 {
			t.Errorf("the writer got errors during rollbacks: %v", w.failures())
		}
		s.contains("the output", attempt(17, theAgent, converts), "rolled back to PostgreSQL 15")
		for _, phase := range phases {
			attempt(17, theHost, phase)
			attempt(17, theLeader, phase)
		}

		s.hosts[s.primary()].sql("app", "DROP TABLE poisoned")
		s.version = 17
		attempt(17, theHost, committed)
		s.finish()
		s.onServers(func(m *machine) { m.installVersion(18) })
		s.prepare(18, "")
		s.version = 18
		attempt(18, theLeader, committed)
		s.finish()
		w.stop()
	})
}

// interrupt runs an upgrade, and hits the victim when the command prints a line that contains phase. It returns
// the command's output once the cluster has recovered.
func (s *majorSite) interrupt(version int, victim, phase string) string {
	s.t.Helper()
	host := s.primary()
	for _, m := range s.status().Watchdog.Members {
		if m.State == "leader" && victim == theLeader {
			host = m.Name
		}
	}
	// pg_upgrade and the agent are hit while pg_upgrade runs the new version. Missing its configuration file, the service stays down.
	const started = "until test -e /var/lib/postgresql/*/main.pgproxy-upgrade/postmaster.pid && grep -qsx pg_upgrade /proc/*/comm; do sleep 0.05; done; "
	const program = started + "kill -%s $(grep -lsx pg_upgrade /proc/*/comm | cut -d/ -f3)"
	script := map[string]string{
		theCommand: "", theLeader: "kill -9 $pid", theAgent: started + "kill -9 $pid", theProgram: fmt.Sprintf(program, "KILL"), theFrozenProgram: fmt.Sprintf(program, "STOP"),
		theHost: "mv /etc/pgproxy/pgproxy.yaml away.yaml; setpriv --reuid postgres sh -c 'kill -9 -1'",
	}[victim]
	// The shell starts beforehand, because some phases last only milliseconds.
	shell := s.hosts[host].command(s.t.Context(), "pid=$(systemctl show -P MainPID pgproxy); read line || exit; "+script)
	trigger, err := shell.StdinPipe()
	if err == nil {
		err = shell.Start()
	}
	if err != nil {
		s.t.Fatal(err)
	}
	arguments := fmt.Sprint(version)
	if victim == theFrozenProgram {
		arguments += " --max-pause 45s"
	}
	hit, returns := false, make(chan struct{})
	others := slices.DeleteFunc([]string{"h1", "h2", "h3"}, func(name string) bool { return name == host })
	out, _ := s.upgrade(others[1], arguments, func(line string) bool {
		if hit || !strings.Contains(line, phase) {
			return true
		}
		hit = true
		_, _ = io.WriteString(trigger, "\n") // Wait reports a shell that has ended.
		go func() {
			defer close(returns)
			if err := shell.Wait(); err != nil {
				s.t.Errorf("%s: %v", script, err)
			}
			if victim == theHost {
				s.hostReturns(host, others[1], phase)
			}
		}()
		return victim != theCommand
	})
	if s.t.Logf("%s (%s) is hit at %q:\n%s", victim, host, phase, out[max(0, strings.Index(out, "Existing backups")):]); !hit {
		s.t.Fatalf("the upgrade has not reached %q", phase)
	}
	<-returns
	s.hosts["h3"].wait("the upgrade has ended", "", "s=$(pgproxy status); echo \"$s\" | grep '^primary ' && ! echo \"$s\" | grep 'in progress'")
	// Just after a rollback, status may not show yet that the standbys have to reconnect, so ask the primary first.
	confirmed := fmt.Sprintf("SELECT count(*) = %d AND bool_or(sync_priority > 0) FROM pg_stat_replication WHERE flush_lsn IS NOT NULL", len(s.servers)-1)
	s.hosts[s.primary()].wait("the standbys have reconnected", "", locally("postgres", confirmed)+" | grep -x t")
	s.awaitHealthy()
	return out
}

// hostReturns disconnects a killed host, and starts it again once the others have a new primary. After the commit
// they cannot have one, so it then only waits until they miss the host.
func (s *majorSite) hostReturns(host, other, phase string) {
	if err := s.nets[host].Cut(); err != nil {
		s.t.Error(err)
	}
	awaited := "pgproxy status | grep '^h.* up  *primary ' | grep -v " + host
	if phase == committed {
		awaited = "pgproxy watchdog | grep '" + host + " .* lost'"
	}
	s.hosts[other].wait("the others have reacted", "", awaited)
	if err := s.nets[host].Heal(); err != nil {
		s.t.Error(err)
	}
	s.hosts[host].run("mv away.yaml /etc/pgproxy/pgproxy.yaml; systemctl restart pgproxy")
}
