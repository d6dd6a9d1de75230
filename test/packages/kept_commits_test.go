package packages

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestKeptCommits follows the manual to save the rows that a direct client has written to an isolated primary.
func TestKeptCommits(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := readProcedure(t, "troubleshooting.md", "A server keeps commits")
	deb, _ := newDeb(t)
	lab := network(t)
	c := bootThree(t, lab, debian)
	c.all(func(_ string, m *machine) { m.put(deb); m.run("apt-get install -y " + downloaded) })
	h1, h2 := c.hosts["h1"], c.hosts["h2"]
	h1.server()
	c.initAndJoin(founding{})
	h1.run("pgproxy config set failover.max_loss=10s")
	h1.sql("app", "CREATE TABLE orders AS SELECT 1 AS n")
	c.all(func(_ string, m *machine) {
		m.wait("the table arrives", "", "pgproxy server psql -d app -c 'TABLE orders'")
	})

	h1.run("systemctl stop pgproxy")
	if err := lab.Host("h1").Cut(); err != nil {
		t.Fatal(err)
	}
	h1.run("pgproxy server psql -d app -c 'SET synchronous_commit = local' -c 'INSERT INTO orders VALUES (2)' -c 'SELECT pg_sleep(11)' -c 'INSERT INTO orders VALUES (3)'")
	h2.awaitOutput("pgproxy status || true", "^primary h[23] ")
	if err := lab.Host("h1").Heal(); err != nil {
		t.Fatal(err)
	}
	h1.run("systemctl start pgproxy")
	h2.awaitFinding("commits_kept")

	h1.follow("", p.step(1))
	h1.follow("", p.step(2))
	if got := h1.run("sort orders.txt"); got != "1\n2\n3\n" {
		t.Errorf("the saved rows are %q, want 1, 2 and 3", got)
	}
	h1.follow("", p.step(3, "recover h1", "recover h1 --yes"))
	h2.run("pgproxy status --wait 50s")
	if got := h1.sql("app", "TABLE orders"); got != "1\n" {
		t.Errorf("the rebuilt server has the rows %q, want 1", got)
	}
}
