package packages

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// productionShows has a pattern for the output of each command with which docs/production.md checks a decision.
var productionShows = map[string]string{
	"pgproxy events\n": `the tolerance for silences is 8s`,
	"pgproxy pools":    `WAIT`,
	"pgproxy status":   `10\.77\.0\.100/24 on h\d`,
	`\conninfo`:        `SSL connection`,
	`\dt+`:             `public \| orders `,
	"pgproxy history":  `switchover`,
}

// TestBeforeProduction runs every command of docs/production.md on a new cluster, on the hosts that the page names.
func TestBeforeProduction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab, disks := network(t), t.TempDir()
	var delivered atomic.Int32
	webhook := serveHTTP(t, lab, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { delivered.Add(1) }))
	bootWithMount := func(name string) *machine {
		host, err := lab.Add(name, "10.77.0.1"+name[1:]+"/24")
		for _, dir := range []string{name + "/second", "nfs"} {
			if err == nil {
				err = os.MkdirAll(filepath.Join(disks, dir), 0o755)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		m := bootFrom(t, host, name, withTools, disk{dir: filepath.Join(disks, name)})
		m.run("chown postgres /nfs && ln -s /nfs /mnt/backup")
		return m
	}
	c := cluster{t: t, hosts: map[string]*machine{"h1": bootWithMount("h1"), "h2": bootWithMount("h2"), "h3": bootWithMount("h3")}}
	h1 := c.hosts["h1"]
	h1.server()
	h1.sql("app", "CREATE TABLE orders ()")
	deb, _ := newDeb(t)
	install, _, _ := threeCommands(t)
	c.all(func(_ string, m *machine) {
		m.put(deb)
		m.run(install)
	})
	printed := c.initAndJoin(founding{})
	h1.awaitHealthy("h1")

	words := strings.Fields(printed)
	page, shown := h1.run("cat "+words[len(words)-1]), map[string]bool{}
	section(t, "production.md", "", "each host", "spare machine", "Name a standby")
	for _, part := range regexp.MustCompile(`(?m)((?:^\S.*\n)+)\n((?:^    .*\n)+)`).FindAllStringSubmatch(page, -1) {
		text, commands, hosts := part[1], strings.ReplaceAll(part[2], "URL", webhook), []*machine{h1}
		switch {
		case strings.Contains(text, "each host"):
			hosts = append(hosts, c.hosts["h2"], c.hosts["h3"])
		case strings.Contains(text, "spare machine"):
			hosts[0] = bootWithMount("h4")
			hosts[0].runWithInput(h1.run("cat /etc/pgbackrest.conf"), "cat >/etc/pgbackrest.conf")
		case strings.Contains(text, "Name a standby") && c.hosts["h2"].sql("postgres", "SELECT pg_is_in_recovery()") == "f\n":
			commands = strings.Replace(commands, "h2", "h1", 1)
		}
		for command := range strings.Lines(commands) {
			for _, m := range hosts {
				shown[m.followProduction(command)] = true
			}
		}
	}
	for command := range productionShows {
		if !shown[command] {
			t.Errorf("the page that init names has no command with %q, want one", command)
		}
	}
	if got := delivered.Load(); got < 3 {
		t.Errorf("the webhook got %d events, want at least one from each host", got)
	}
}

// followProduction runs a command of the page. If productionShows has it, followProduction waits for that output and
// returns the key.
func (m *machine) followProduction(command string) string {
	m.t.Helper()
	for key, pattern := range productionShows {
		if strings.Contains(command, key) {
			m.wait(command+" shows "+pattern, "", "out=$("+command+`); status=$?; echo "$out"; echo "$out" | grep -qP '`+pattern+"' && exit $status")
			return key
		}
	}
	if out, err := m.tryFor(3*time.Minute, "", command); err != nil || strings.Contains(command, "pgproxy check") && strings.Contains(out, "warning") {
		m.t.Fatalf("%s returned %v, want success without a warning:\n%s", command, err, out)
	}
	return ""
}
