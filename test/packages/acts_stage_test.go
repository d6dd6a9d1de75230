package packages

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// checkInterval replaces both the minute between two checks and the delay of the check that confirms a defect.
const checkInterval = 500 * time.Millisecond

// A stage is a cluster of three booted hosts from init and join, on which acts run.
type stage struct {
	cluster
	lab    *netlab.Lab
	client *netlab.Host

	round   round  // the current one
	asked   string // name of the host on which pgproxy status runs
	primary string // name of the primary when the cluster was last healthy
	late    error  // the acts that status has named too late; they fail the test after the last round
}

func newStage(t *testing.T) *stage {
	s := &stage{cluster: cluster{t, map[string]*machine{}}, lab: network(t), asked: "h1"}
	var err error
	if s.client, err = s.lab.Add("client", "10.77.0.50/24"); err != nil {
		t.Fatal(err)
	}
	vocabulary, err := os.ReadFile("testdata/acts/host.sh")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"h1", "h2", "h3"} {
		host, err := s.lab.Add(name, addressOf(name)+"/24")
		if err != nil {
			t.Fatal(err)
		}
		before := fmt.Sprintf("%s; cat >/root/host.sh <<'END'\n%sEND\n(. /root/host.sh; own_disks)", shareMounts, vocabulary)
		s.hosts[name] = bootFrom(t, host, name, debian, disk{before: before})
	}
	return s
}

// setUp follows the README, with synchronous replication, so that no trial may lose a row.
func (s *stage) setUp() {
	began := time.Now()
	deb, _ := newDeb(s.t)
	s.all(func(_ string, m *machine) {
		m.put(deb)
		m.runWithInput(fmt.Sprintf("[Service]\nEnvironment=PGPROXY_TEST_READINESS_INTERVAL=%v\n", checkInterval),
			"install -D -m 644 /dev/stdin /etc/systemd/system/pgproxy.service.d/test.conf && dpkg -i "+downloaded)
	})
	h1 := s.hosts["h1"]
	h1.server()
	h1.sql("postgres", "CREATE ROLE root SUPERUSER LOGIN; CREATE ROLE nobody LOGIN; CREATE DATABASE rescue; ALTER SYSTEM SET log_checkpoints = off")
	// One act needs a logical slot. Another sets archive_mode, which lasts until a restart, and would leave unarchived WAL
	// without a command. The absent file must add no line to the logs.
	s.sh("h1", `printf '%s\n' "wal_level = logical" "archive_command = '/bin/true'" "include_if_exists 'local.conf'" >>$CONF/postgresql.conf`)
	s.initAndJoin(founding{options: "--synchronous"})
	s.awaitHealthy("the new cluster is healthy")
	s.t.Logf("the cluster was set up in %v", time.Since(began).Round(time.Second))
}

func (s *stage) names() []string { return slices.Sorted(maps.Keys(s.hosts)) }

func (s *stage) standbys() []string {
	return slices.DeleteFunc(s.names(), func(name string) bool { return name == s.primary })
}

// sh runs commands on a host, with the functions and variables of testdata/acts/host.sh.
func (s *stage) sh(name, commands string) string {
	s.t.Helper()
	return s.hosts[name].run("set -e; . /root/host.sh; " + commands)
}

// perform runs an act on a host, and returns the function that undoes it.
func (s *stage) perform(a act, host string) (undo func()) {
	s.t.Helper()
	if a.firewall != "" {
		hook, rule, _ := strings.Cut(a.firewall, " ")
		s.nft(host, fmt.Sprintf("table inet %s { chain rules { type filter hook %s priority 0; %s; }; }", a.name, hook, rule))
		return func() { s.nft(host, "delete table inet "+a.name) }
	}
	where := func() string {
		if a.on == theCatalog {
			return s.primary
		}
		return host
	}
	var commands []string
	for line := range strings.Lines(s.sh(where(), a.do)) {
		if command, ok := strings.CutPrefix(line, "undo: "); ok {
			commands = slices.Insert(commands, 0, command)
		} else if command, ok := strings.CutPrefix(line, "finally: "); ok {
			commands = append(commands, command)
		}
	}
	// The server may have loaded the edited files, and status would note the restored ones in a later round. A brief act
	// ends while other acts still have their unloaded edits.
	if !a.brief {
		commands = append(commands, "reload")
	}
	return func() { s.sh(where(), strings.Join(commands, "")) }
}

func (s *stage) nft(host, rules string) {
	s.t.Helper()
	if out, err := s.lab.Host(host).Command(s.t.Context(), "nft", rules).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: nft %s: %v\n%s", host, rules, err, out)
	}
}

// poll repeats a check of the status until it passes or the limit is over.
func (s *stage) poll(what string, limit time.Duration, check func(clusterstatus.Status) error) error {
	return await.Poll(s.t.Context(), what, func(context.Context) error {
		report, err := s.hosts[s.asked].status()
		if err != nil {
			return err
		}
		return check(report)
	}, await.Every(300*time.Millisecond), await.Limit(limit))
}

// healthy returns an error unless the cluster is healthy and a failover would work. It sets s.primary.
func (s *stage) healthy(report clusterstatus.Status) error {
	if err := cmp.Or(report.Healthy(), report.HasServers(len(s.hosts))); err != nil {
		return err
	}
	if check := report.FailoverCheck; check.Answer != "yes" {
		return fmt.Errorf("the answer about a failover is %+v, want yes", check)
	}
	s.primary = report.Primary()
	return nil
}

// reportFailure says how to repeat a round that has failed, and saves the logs.
func (s *stage) reportFailure() {
	if !s.t.Failed() && !s.t.Skipped() {
		return
	}
	dir := programs + "/act-logs/" + strings.ReplaceAll(s.t.Name(), "/", "-")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		s.t.Error(err)
	}
	for name, m := range s.hosts {
		// The output shows an error.
		logs, _ := m.try("", "pgproxy status; journalctl --no-pager -o short-precise -u pgproxy; cat /var/log/postgresql/*.log")
		if err := os.WriteFile(dir+"/"+name, []byte(logs), 0o644); err != nil {
			s.t.Error(err)
		}
	}
	s.t.Logf("%s has the logs. To repeat the last round:\ngo test ./test/packages -v -run TestActs -acts %s", strings.TrimPrefix(dir, source+"/"), s.round)
}
