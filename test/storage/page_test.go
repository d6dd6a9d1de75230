package storage

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
)

// page follows the procedure of docs/drbd.md on two machines with systemd.
type page struct {
	*machines
	program string // pgproxy, for the witness
	// blocks has the commands and files of the page, in its order. The test deletes those that it uses.
	blocks []string
}

var (
	bothHosts = []string{"h1", "h2"}
	codeBlock = regexp.MustCompile("(?ms)^```\\w*\\n(.*?)^```$|\\n\\n((?:    [^\\n]*\\n)+)")
	// labAddresses replaces the addresses of the page with those of the machines.
	labAddresses = strings.NewReplacer("10.77.0.11", "10.88.0.1", "10.77.0.12", "10.88.0.2", "10.77.0.13", "10.88.0.3", "10.77.0.", "10.88.0.")
	// slowTimers adds timeouts that the machines can meet to the page's configuration.
	slowTimers = strings.NewReplacer(
		"watchdog:\n", "health: {interval: 5s, timeout: 10s}\nhold: {timeout: 5m}\nfailover: {restart_wait: 1m, stop_wait: 2m, promote_wait: 5m}\n"+
			"watchdog:\n  heartbeat: 2s\n  lease: 6s\n",
		"\nagent:\n", "\nagent:\n  timeout: 10s\n")
)

// shell begins each script. The machines have no ssh, so a function sends its command and input to h2.
const shell = `set -eo pipefail; cd /tmp; export LANG=C.UTF-8
ssh() { [ "$1" = root@h2 ] && shift && vmexec 10.99.0.2:2000 "echo $(base64 -w0) | base64 -d | $*"; }
`

// openPage reads the page, boots the machines and gives each a copy of pgproxy's package. The test fails if it ends
// without having used every block, except those that begin with one of the given texts.
func openPage(t *testing.T, except ...string) *page {
	text, err := os.ReadFile("../../docs/drbd.md")
	if err != nil {
		t.Fatal(err)
	}
	_, procedure, _ := strings.Cut(string(text), "\n## Setting up a pair\n")
	procedure, _, _ = strings.Cut(procedure, "\n## ")
	p := new(page)
	for _, m := range codeBlock.FindAllStringSubmatch(procedure, -1) {
		p.blocks = append(p.blocks, labAddresses.Replace(m[1]+regexp.MustCompile(`(?m)^    `).ReplaceAllString(m[2], "")))
	}
	dir := t.TempDir()
	for _, name := range []string{"pgproxy-pcp", "pgproxy"} { // the race detector would be too slow
		if p.program, err = build.Program(t.Context(), dir, name, build.Options{Static: true}); err != nil {
			t.Fatal(err)
		}
	}
	share := memoryDir(t)
	if err := os.Chmod(share, 0o755); err != nil { // the machines run as the user nobody
		t.Fatal(err)
	}
	pack := exec.Command("../../scripts/package.sh", "1.0.0", runtime.GOARCH, filepath.Dir(p.program), share)
	pack.Env = append(os.Environ(), "FORMATS=deb", "SOURCE_DATE_EPOCH=1767225600")
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("make the package: %v\n%s", err, out)
	}
	p.machines = bootMachines(t, true)
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			for _, h := range bothHosts {
				out, _ := p.run(h, "drbdadm status; pgproxy events; journalctl -n 80 --no-pager -t pgproxy -t pacemaker-controld -t corosync -t kernel")
				t.Logf("%s:\n%s", h, out)
			}
		} else if len(p.blocks) > 0 {
			t.Errorf("the test has not followed these parts of the page: %q", p.blocks)
		}
	})
	for _, begin := range except {
		p.take(begin)
	}
	p.sh("systemctl is-system-running --wait || systemctl --failed\n"+
		"mount -t hostfs -o "+share+" none /mnt; cp /mnt/pgproxy_*.deb .; umount /mnt", bothHosts...)
	return p
}

// take removes the block that starts with begin from the page, and returns it.
func (p *page) take(begin string) string {
	p.t.Helper()
	i := slices.IndexFunc(p.blocks, func(b string) bool { return strings.HasPrefix(b, begin) })
	if i < 0 {
		p.t.Fatalf("the page has no unused block that begins with %q", begin)
	}
	block := p.blocks[i]
	p.blocks = slices.Delete(p.blocks, i, i+1)
	return block
}

// try runs a script on a host, and answers every prompt with the password "secret".
func (p *page) try(script, host string) error {
	quoted := strings.ReplaceAll(shell+script, "'", `'\''`)
	if out, err := p.script(host, "yes secret 2>/dev/null | timeout 300 bash -c '"+quoted+"'"); err != nil {
		return fmt.Errorf("%s: %w\n%s\n%s", host, err, script, out)
	}
	return nil
}

// sh runs a script on the hosts at the same time, and fails the test if one of its commands fails.
func (p *page) sh(script string, hosts ...string) {
	p.t.Helper()
	began, results := time.Now(), make(chan error, len(hosts))
	for _, h := range hosts {
		go func() { results <- p.try(script, h) }()
	}
	for range hosts {
		if err := <-results; err != nil {
			p.t.Fatal(err)
		}
	}
	p.t.Logf("%v on %v: %s", time.Since(began).Round(time.Second), hosts, strings.Split(script, "\n")[0])
}

// await repeats a script on a host until it succeeds.
func (p *page) await(script, host string) {
	p.t.Helper()
	await.Until(p.t, script, func(context.Context) error { return p.try(script, host) }, await.Every(3*time.Second))
}

// write writes a file on the hosts.
func (p *page) write(path, text string, hosts ...string) {
	p.t.Helper()
	p.sh(fmt.Sprintf("cat >%s <<'FILE'\n%sFILE", path, text), hosts...)
}

// createServer follows steps 1 and 2 with the given DRBD resource.
func (p *page) createServer(resource string) {
	p.sh(p.take("sudo apt-get install"), bothHosts...)
	p.write("/etc/drbd.d/r0.res", resource, bothHosts...)
	p.sh(p.take("sudo pg_dropcluster"), bothHosts...)
	p.sh(p.take("sudo drbdadm wait-connect"), "h1")
}

// configure follows steps 3 to 5 on h1 and h2 with the given configuration of h1.
func (p *page) configure(file string) {
	p.sh(p.take("pgproxy keygen"), "h1")
	p.sh(p.take("printf 'host all"), "h1")
	p.write("/etc/pgproxy/pgproxy.yaml", fileOf(file, "h1", "10.88.0.1"), "h1")
	p.write("/etc/pgproxy/pgproxy.yaml", fileOf(file, "h2", "10.88.0.2"), "h2")
}

// fileOf returns the configuration of h1 as that of another member.
func fileOf(file, name, address string) string {
	file = strings.Replace(slowTimers.Replace(file), "name: h1", "name: "+name, 1)
	return strings.Replace(file, `listen: "10.88.0.1:`, `listen: "`+address+":", 1)
}

// startWitness runs the witness on the test's own host, where it needs other paths.
func (p *page) startWitness(file string) {
	dir := memoryDir(p.t)
	file, _, _ = strings.Cut(fileOf(file, "w", "10.88.0.3"), "vip:")
	startWitness(p.t, p.program, dir, map[string]string{
		"pgproxy.yaml":     strings.ReplaceAll(file+"data_dir: /etc/pgproxy/state\npcp: {unix_socket: /etc/pgproxy/pcp.sock}\n", "/etc/pgproxy", dir),
		"secret":           p.must("h1", "cat /etc/pgproxy/secret"),
		"monitor.password": p.must("h1", "cat /etc/pgproxy/monitor.password"),
	})
}

// start follows step 7.
func (p *page) start(migration bool) {
	p.sh(p.take("sudo -u postgres pgproxy check"), bothHosts...)
	if migration {
		p.sh(p.take("sudo ip address del"), "h1")
	}
	p.sh(p.take("sudo systemctl enable"), bothHosts...)
	p.await(p.take("sudo pgproxy status"), "h1")
}
