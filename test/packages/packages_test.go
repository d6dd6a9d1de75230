package packages

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// programs is the directory into which make builds the binaries.
const programs = source + "/bin"

// downloaded is the path of the package on a test machine. The file name is the one in the README.
const downloaded = "/root/pgproxy_1.0.0_amd64.deb"

// makeDeb builds a deb from the binaries in tree/bin, with that tree's packaging script.
func makeDeb(t *testing.T, version, tree string) []byte {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.Command(tree+"/scripts/package.sh", version, runtime.GOARCH, tree+"/bin", dir)
	// Without SOURCE_DATE_EPOCH the script calls git, but an exported release tree is not a repository.
	cmd.Env = append(os.Environ(), "FORMATS=deb", "SOURCE_DATE_EPOCH=1767225600")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("make the package: %v\n%s", err, out)
	}
	files, err := filepath.Glob(dir + "/pgproxy_*.deb")
	if err != nil || len(files) != 1 {
		t.Fatalf("made %q, %v", files, err)
	}
	deb, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	return deb
}

// built caches the deb of the current binaries and their version output for all tests.
var built struct {
	sync.Mutex
	deb     []byte
	version string
}

// newDeb returns the deb of the current binaries and their version output. The first call builds it.
func newDeb(t *testing.T) (deb []byte, version string) {
	t.Helper()
	built.Lock()
	defer built.Unlock()
	if built.deb != nil {
		return built.deb, built.version
	}
	out, err := exec.Command(programs+"/pgproxy", "version").Output()
	if err != nil {
		t.Fatalf("no programs to pack (make build makes them): %v", err)
	}
	built.deb, built.version = makeDeb(t, "1.0.0", source), string(out)
	return built.deb, built.version
}

// put copies a package to the machine, at the path that the README's commands use.
func (m *machine) put(deb []byte) {
	m.t.Helper()
	m.runWithInput(string(deb), "cat >"+downloaded)
}

// server creates the role and the database that the README assumes. Everything else keeps Debian's defaults.
func (m *machine) server() {
	m.t.Helper()
	m.run(`cd /; sudo -u postgres psql -q -c "CREATE ROLE app LOGIN PASSWORD '` + password + `'" -c "CREATE DATABASE app OWNER app"
	cd; echo "*:*:*:*:` + password + `" >.pgpass; chmod 600 .pgpass`)
}

// installPooler runs the commands of the manual's section on a pooler by hand in order, and installs its configuration. It
// returns the output of the last psql query.
func (m *machine) installPooler() (answer string) {
	m.t.Helper()
	text := section(m.t, "installation-by-hand.md", "A pooler by hand")
	session := ""
	done := 0
	for _, part := range regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$|^    ([^\n]+)$").FindAllStringSubmatch(text, -1) {
		switch config, line := part[1], part[2]; {
		case config != "":
			if m.hasOldPackage() { // Releases before 1.6.0 lack the key.
				config = regexp.MustCompile(`(?m)^auth: .*\n`).ReplaceAllString(config, "")
			}
			m.runWithInput(config, "cat >/etc/pgproxy/pgproxy.yaml")
		case strings.HasPrefix(line, "sudo dnf "): // This line is for RPM-based distributions.
			continue
		case strings.HasPrefix(line, "$ psql "):
			session = strings.TrimPrefix(line, "$ ")
		case strings.HasPrefix(line, "app=> "):
			// Retry, because on a busy machine pgproxy may reject clients until it has probed a server.
			answer = m.wait("a client gets in", strings.TrimPrefix(line, "app=> "), session)
		case strings.Contains(line, `\password`):
			m.runWithInput(password+"\n"+password+"\n", line)
		default:
			m.runWithInput(password+"\n", line)
		}
		done++
	}
	if done < 9 {
		m.t.Fatalf("%d steps found in the section on a pooler by hand, want at least 9", done)
	}
	return answer
}

// hasOldPackage reports whether the installed package is one from oldDeb.
func (m *machine) hasOldPackage() bool {
	return strings.HasPrefix(m.run("pgproxy version"), "pgproxy 0.9.0, ")
}

// files lists the files below dir on the machine, with their owners, modes and checksums.
func (m *machine) files(dir string) string {
	return m.run("find " + dir + ` -printf '%p %u:%g %m %l\n' | sort; find ` + dir + " -type f -exec sha256sum {} + | sort -k 2")
}

// TestInstallAndRemove checks that the manual's steps lead from a clean host to a successful query through
// pgproxy, and that removing the package does not affect PostgreSQL.
func TestInstallAndRemove(t *testing.T) {
	t.Parallel()
	deb, _ := newDeb(t)
	m := boot(t, network(t), "h1", debian)
	m.put(deb)
	m.server()
	users := m.run("cat /etc/passwd /etc/group")

	m.run("apt-get install -y " + downloaded)
	if out, err := m.try("", "systemctl start pgproxy"); err == nil || !strings.Contains(out, "Assertion failed") {
		t.Errorf("without a configuration the service is started: %v, %q", err, out)
	}
	if out := m.serviceState(); out != disabledAndInactive {
		t.Errorf("after the installation the service is %q", out)
	}

	after := strings.Fields(m.run("systemctl show -P After pgproxy"))
	for _, unit := range serverUnits(t) {
		if !slices.Contains(after, unit) {
			t.Errorf("pgproxy.service is not ordered after %s", unit)
		}
	}

	answer := m.installPooler()
	if !regexp.MustCompile(`(?m)^ *0 +\| 127\.0\.0\.1 +\| 5432 \| up +\| up .*\| primary +\|`).MatchString(answer) {
		t.Errorf("SHOW pool_nodes answers\n%s", answer)
	}
	if out := m.run("psql -h localhost -p 9999 -U app -At -c 'CREATE TABLE t AS SELECT 42 AS n' -c 'SELECT n FROM t' app"); !strings.HasSuffix(out, "\n42\n") {
		t.Errorf("a table through pgproxy: %q", out)
	}
	if out := m.run("systemctl is-enabled pgproxy; stat -c %U /proc/$(systemctl show -P MainPID pgproxy); stat -c '%U %a' /var/lib/pgproxy /run/pgproxy"); out != "enabled\npostgres\npostgres 700\npostgres 755\n" {
		t.Errorf("the service, its user and directories: %q", out)
	}
	if out := m.run("sudo pgproxy status || test $? = 1; sudo pgproxy-pcp nodes"); !strings.Contains(out, "h1    127.0.0.1:5432  up      primary") {
		t.Errorf("the operator's commands answer %q", out)
	}
	m.wait("systemctl status says how the cluster is", "", `systemctl status pgproxy | grep 'Status: "primary h1'`)
	if log := m.run("journalctl --no-pager -u pgproxy"); !strings.Contains(log, "accepting clients") || strings.Contains(log, "pcp.listen") {
		t.Errorf("want a log that does not complain of a port which the README's file does not ask for:\n%s", log)
	}
	if out := m.run("sudo pgproxy check"); !strings.Contains(out, "/etc/pgproxy/pgproxy.yaml: ok\nh1 is running with this configuration\n") {
		t.Errorf("check without a file answers %q", out)
	}
	m.run("echo 'nonsense: 1' >>/etc/pgproxy/pgproxy.yaml")
	if out, err := m.try("", "systemctl reload pgproxy"); err == nil {
		t.Errorf("a file with a fault is taken: %s", out)
	}
	if out := m.run("systemctl status pgproxy"); !strings.Contains(out, "nonsense") {
		t.Errorf("systemctl status does not name the fault:\n%s", out)
	}
	m.run("sed -i '$d' /etc/pgproxy/pgproxy.yaml; systemctl reload pgproxy")
	m.run(`bash -c '. /usr/share/bash-completion/completions/pgproxy && complete -p pgproxy'; zcat /usr/share/man/man1/pgproxy-pcp.1.gz | grep -q "pgproxy promote"`)
	m.run(`zgrep -q pool.size /usr/share/man/man5/pgproxy.yaml.5.gz && grep -q until_write /usr/share/pgproxy/pgproxy.schema.json`)
	if out, err := m.try("", "pgproxy demo"); err == nil || !strings.Contains(out, "install the package pgproxy-demo") {
		t.Errorf("the demo of another package: %v, %q", err, out)
	}
	if now := m.run("cat /etc/passwd /etc/group"); now != users {
		t.Errorf("the package has changed the users:\n%s", now)
	}
	m.remove()
}

// serverUnits returns the names of PostgreSQL's systemd units for all versions that the README lists as
// supported.
func serverUnits(t *testing.T) []string {
	t.Helper()
	text := section(t, "../README.md", "pgproxy", "supports PostgreSQL 13 to")
	versions := regexp.MustCompile(`PostgreSQL\s(\d\d)\sto\s(\d\d)`).FindStringSubmatch(text)
	if versions == nil {
		t.Fatal("README.md names no range of PostgreSQL versions")
	}
	oldest, _ := strconv.Atoi(versions[1]) // The pattern matches only digits.
	newest, _ := strconv.Atoi(versions[2])
	units := []string{"postgresql.service"}
	for version := oldest; version <= newest; version++ {
		units = append(units, fmt.Sprintf("postgresql-%d.service", version))
	}
	return units
}

// TestImage checks the digests in the container image, and that pgproxy runs with only the files in the
// image.
func TestImage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	sh := func(script string) string {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	write := exec.Command("go", "-C", source+"/tools", "run", "./image", "1.0.0", runtime.GOARCH, "1767225600", dir+"/image.tar", "../bin", "../LICENSE")
	if out, err := write.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	sh("mkdir layout root; tar -xf image.tar -C layout")
	blobs, err := filepath.Glob(dir + "/layout/blobs/sha256/*")
	if err != nil || len(blobs) != 3 {
		t.Fatalf("blobs %q, %v; want a manifest, a configuration and a layer", blobs, err)
	}
	for _, blob := range blobs {
		data, err := os.ReadFile(blob)
		if err != nil {
			t.Fatal(err)
		}
		if sum := fmt.Sprintf("%x", sha256.Sum256(data)); sum != filepath.Base(blob) {
			t.Errorf("blob %s has the digest %s", filepath.Base(blob), sum)
		}
	}
	sh(`for blob in layout/blobs/sha256/*; do tar -xzf $blob -C root 2>/dev/null || true; done`)
	if out := sh("chroot --userspec=65532:65532 root /usr/bin/pgproxy version"); !strings.HasPrefix(out, "pgproxy ") {
		t.Errorf("the program answers %q", out)
	}
}
