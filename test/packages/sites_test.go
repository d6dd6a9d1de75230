package packages

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestSites sets up two sites on routed networks as docs/sites.md describes, moves the primary and the witness, and
// labels the hosts again. In the end, a whole site leaves.
func TestSites(t *testing.T) {
	pgtest.Long(t)
	deb, _ := newDeb(t)
	lab := network(t)
	sites := map[string]*netlab.Site{}
	host := func(name, subnet, number string) *machine {
		var err error
		if sites[subnet] == nil {
			if sites[subnet], err = lab.AddSite(subnet + "1/24"); err != nil {
				t.Fatal(err)
			}
		}
		h, err := sites[subnet].Add(name, subnet+number+"/24")
		if err != nil {
			t.Fatal(err)
		}
		m := bootOn(t, h, name, debian)
		m.put(deb)
		m.run("dpkg -i " + downloaded)
		return m
	}
	const east, west = "10.1.0.", "10.2.0."
	h1, h2, w1 := host("h1", east, "11"), host("h2", east, "12"), host("w1", east, "13")
	h3, h4, w2 := host("h3", west, "11"), host("h4", west, "12"), host("w2", west, "13")
	withToken := func(command string) string {
		token := regexp.MustCompile(`--token (\w+)`).FindStringSubmatch(h1.invitation())[1]
		return strings.Replace(strings.TrimSpace(command), "TOKEN", token, 1) + " --yes"
	}

	const heading = "Set up the hosts"
	setUp := readProcedure(t, "sites.md", heading)
	h1.server()
	t.Log(h1.run(documented(t, "sites.md", heading, "sudo pgproxy init") + " --yes"))
	h2.refuses(h1.invitation(), "name this host's with --site")
	h2.run(withToken(setUp.step(1)))
	w1.run(withToken(setUp.step(2)))
	t.Log(h3.run(withToken(setUp.step(3))))
	h1.awaitOutput("pgproxy watchdog", `10\.2\.0\.100/24`)
	h4.refuses(h1.invitation()+" --site west", "west has the virtual IP 10.2.0.100/24")
	h4.run(withToken(setUp.step(3)))
	h1.awaitOutput("pgproxy status", "loss of east .* cost the last commits")
	h1.awaitOutput("echo $(pgproxy status)", "with failover.synchronous_site: other")
	h1.run(setUp.step(4))
	h1.awaitOutput("pgproxy status", "loss of east .* cost a command: pgproxy takeover")
	t.Log(h1.wait("no problem remains", "", "pgproxy status && pgproxy watchdog"))

	// A client writes, and the reads through each address stay at its site.
	clients := documented(t, "sites.md", heading, "host=")
	h1.run("psql '" + clients + " user=app dbname=app' -c 'CREATE TABLE t (n int)'")
	for subnet, m := range map[string]*machine{east: h1, west: h3} {
		read := "PGPASSWORD=" + password + " psql -qAt 'host=" + subnet + "100 port=9999 user=app dbname=app' -c '/* pgproxy: standby */ SELECT inet_server_addr()'"
		m.wait("ten reads run in "+subnet+"0/24", "", "out=$(for i in $(seq 10); do "+read+`; done); echo "$out"; test $(echo "$out" | grep -cF `+subnet+") = 10")
	}

	move := readProcedure(t, "sites.md", "Move the primary and the witness")
	h1.run(move.step(1))
	h1.awaitOutput("pgproxy status", "the site east has a majority")
	w2.run(withToken(move.step(2)))
	w1.run(strings.TrimSpace(move.step(3)) + " --yes")
	h1.awaitOutput("pgproxy status", `loss of west \(h3, h4, w2\) would cost a command`)
	h1.awaitOutput("pgproxy status", `loss of east \(h1, h2\) would cost nothing`)
	t.Log(h1.wait("no problem remains", "", "pgproxy status"))

	// A reload changes and removes the sites, and the manual's steps bring them back.
	const file = " /etc/pgproxy/pgproxy.yaml"
	for _, m := range []*machine{h1, h2} {
		m.run("sed -i 's/^site:.*/site: north/'" + file + " && pgproxy reload")
	}
	h1.awaitOutput("pgproxy status", `loss of north \(h1, h2\)`)
	h1.run("pgproxy config unset failover.synchronous_site")
	all := map[*machine]string{h1: "east", h2: "east", h3: "west", h4: "west", w2: "west"}
	for m := range all {
		m.wait("the site is removed", "", "sed -i /^site:/d"+file+" && pgproxy reload")
	}
	h1.awaitOutput("pgproxy nodes", "SINCE$")
	label := readProcedure(t, "sites.md", "Label a running cluster")
	for m, site := range all {
		m.runWithInput(label.step(1, "east", site), "cat >>"+file+" && sed -i /two_hosts:/d"+file)
		m.run(label.step(2))
		m.awaitOutput("pgproxy status", "^primary h3")
	}
	h1.awaitOutput("pgproxy status", `loss of west \(h3, h4, w2\)`)
	h1.run(setUp.step(4))
	h1.wait("no problem remains", "", "pgproxy status")

	// The primary's successor is its neighbor, although the synchronous standby is at the other site.
	h3.run("pgproxy leave --yes")
	h1.awaitOutput("pgproxy status", "^primary h4")

	// The last host of a site takes its virtual IP with it.
	h2.run("pgproxy leave --yes")
	t.Log(h1.run("pgproxy leave --yes"))
	h4.wait("the address of east is gone", "", `s=$(pgproxy status); echo "$s"; echo "$s" | grep -q "^primary h4" && ! echo "$s" | grep -F 10.1.0.100`)
}
