package packages

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// A step is one numbered step on a page of the manual.
type step struct {
	t      *testing.T
	number int
	blocks []string // code blocks of the step: commands or file contents
}

// readSteps returns the ten numbered steps under the given heading of a manual page.
func readSteps(t *testing.T, page, heading string) []step {
	t.Helper()
	all := boldSteps(t, section(t, page, heading))
	if len(all) != 10 {
		t.Fatalf("%d steps in docs/%s, want ten", len(all), page)
	}
	return all
}

// boldSteps returns the steps of a text in which each begins with its number in bold.
func boldSteps(t *testing.T, text string) (all []step) {
	for i, part := range regexp.MustCompile(`(?m)^\*\*\d+\. `).Split(text, -1)[1:] {
		s := step{t: t, number: i + 1}
		for _, m := range regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$|((?:^    [^\n]*\n)+)").FindAllStringSubmatch(part, -1) {
			s.blocks = append(s.blocks, m[1]+regexp.MustCompile(`(?m)^    `).ReplaceAllString(m[2], ""))
		}
		all = append(all, s)
	}
	return all
}

// block returns the first code block of the step that starts with begin.
func (s step) block(begin string) string {
	s.t.Helper()
	i := slices.IndexFunc(s.blocks, func(b string) bool { return strings.HasPrefix(b, begin) })
	if i < 0 {
		s.t.Fatalf("step %d has nothing that begins with %q", s.number, begin)
	}
	return s.blocks[i]
}

// follow runs the commands of a code block, and fails the test at the first one that fails.
func (m *machine) follow(typed, block string) { m.t.Helper(); m.runWithInput(typed, "set -e\n"+block) }

// A cluster is the three hosts on which the steps of a manual page run.
type cluster struct {
	t     *testing.T
	hosts map[string]*machine
}

// bootThree starts h1, h2 and h3.
func bootThree(t *testing.T, lab *netlab.Lab, debian string) cluster {
	t.Helper()
	c := cluster{t: t, hosts: map[string]*machine{}}
	for _, name := range []string{"h1", "h2", "h3"} {
		c.hosts[name] = boot(t, lab, name, debian)
	}
	return c
}

// all calls do for all hosts concurrently, and stops the test if any call failed.
func (c cluster) all(do func(name string, m *machine)) {
	var wait sync.WaitGroup
	for name, m := range c.hosts {
		wait.Go(func() { do(name, m) })
	}
	wait.Wait()
	if c.t.Failed() {
		c.t.FailNow() // Only the test's own goroutine can stop the test.
	}
}

// roles runs the step that creates the roles, and enters the password at each prompt. m must be the primary.
func (m *machine) roles(s step) {
	m.t.Helper()
	for _, block := range s.blocks {
		for line := range strings.Lines(block) {
			m.follow(password+"\n"+password+"\n", line)
		}
	}
}

// secrets runs the step that creates the secret files on h1, and copies them to the other hosts.
func (c cluster) secrets(s step) {
	c.t.Helper()
	h1 := c.hosts["h1"]
	h1.follow("", `printf '#!/bin/sh\nfor file; do echo `+password+` >"$file"; done\n' >editor; chmod 755 editor; export SUDO_EDITOR=/root/editor
`+s.block("pgproxy keygen"))
	copied := h1.run("tar -C /etc/pgproxy -c . | base64")
	c.all(func(name string, m *machine) {
		if m != h1 {
			m.runWithInput(copied, "base64 -d | tar -C /etc/pgproxy -xp")
		}
	})
}

// configure writes the step's pgproxy.yaml, adapted to the named host.
func (m *machine) configure(s step, name string) {
	m.t.Helper()
	config := strings.Replace(s.block("name: h1"), "name: h1 ", "name: "+name+" ", 1)
	config = strings.Replace(config, `listen: "10.77.0.11:9000"`, fmt.Sprintf(`listen: "10.77.0.1%s:9000"`, name[1:]), 1)
	m.runWithInput(config, "cat >/etc/pgproxy/pgproxy.yaml")
}

// TestTenSteps builds a three-host cluster with the exact commands in docs/installation-by-hand.md, and checks that
// it survives the loss of its primary.
func TestTenSteps(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	c := bootThree(t, network(t), debian)
	c.tenSteps(deb)
	c.hosts["h2"].checkTLSAndReload()
	c.losePrimary()
}

// threeHosts returns the steps of docs/installation-by-hand.md.
func threeHosts(t *testing.T) []step {
	t.Helper()
	return readSteps(t, "installation-by-hand.md", "Three hosts in ten steps")
}

// tenSteps installs deb by following docs/installation-by-hand.md, and waits until h1 is the primary with two
// standbys.
func (c cluster) tenSteps(deb []byte) {
	c.t.Helper()
	steps, h1 := threeHosts(c.t), c.hosts["h1"]
	c.all(func(_ string, m *machine) {
		m.put(deb)
		m.follow("", steps[1].block("sudo apt-get install"))
		m.follow("", steps[2].block("sudo tee"))
		m.runWithInput(steps[3].block("host  replication"), "cat >>/etc/postgresql/15/main/pg_hba.conf")
		m.follow("", steps[3].block("sudo systemctl restart"))
		m.run("echo '*:*:*:*:" + password + "' >.pgpass; chmod 600 .pgpass")
	})
	h1.roles(steps[4])
	c.secrets(steps[5])
	c.all(func(name string, m *machine) {
		m.configure(steps[6], name)
		m.follow("", steps[7].block("sudo sed"))
		if m != h1 {
			m.follow("", steps[7].block("sudo systemctl stop"))
		}
		m.follow("", steps[8].block("sudo -u postgres pgproxy check"))
	})
	h1.follow("", steps[9].block("sudo pgproxy nodes"))
	h1.awaitHealthy("h1")
}

// losePrimary kills the primary as the last step of the manual describes. It checks that an earlier row
// survives and that a new row can be written.
func (c cluster) losePrimary() {
	c.t.Helper()
	const psql = "psql -qAt 'host=10.77.0.100 port=9999 user=app dbname=app connect_timeout=3' -c "
	h1 := c.hosts["h1"]
	h1.run(psql + "'CREATE TABLE t AS SELECT 1 AS n'")
	h1.follow("", threeHosts(c.t)[9].block("sudo sh -c 'kill"))
	h1.wait("a row is written", "", psql+"'INSERT INTO t VALUES (2)'")
	h1.awaitHealthy("h[23]")
	if got := h1.run(psql + "'SELECT n FROM t ORDER BY n'"); got != "1\n2\n" {
		c.t.Errorf("rows 1 and 2 were acknowledged, there are %q", got)
	}
}
