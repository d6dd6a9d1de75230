package packages

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// withAutomation is a root file system with Ansible, ssh, cloud-init and the tools that sign a release.
const withAutomation = source + "/bin/debian-automation"

// bootRepository boots h4, which serves the current binaries as version 1.0.0 in a signed repository.
func bootRepository(t *testing.T, lab *netlab.Lab) (h4 *machine, url string) {
	t.Helper()
	h4 = boot(t, lab, "h4", withAutomation)
	h4.run("gpg --batch --passphrase '' --quick-generate-key throwaway rsa2048 sign never")
	h4.signRelease("1.0.0")
	return h4, serveHTTP(t, lab, http.FileServer(http.Dir(fmt.Sprintf("/proc/%d/root/srv/dist/repository", h4.init))))
}

// TestAutomationWithCloudInit boots three hosts with the user data of docs/automation.md.
func TestAutomationWithCloudInit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	_, userData, _ := strings.Cut(section(t, "automation.md", "cloud-init"), "```yaml\n")
	userData, _, _ = strings.Cut(userData, "```")
	secret, err := exec.Command(programs+"/pgproxy", "keygen").Output()
	if err != nil {
		t.Fatal(err)
	}
	lab := network(t)
	h4, url := bootRepository(t, lab)
	files := map[string]string{
		"var/lib/cloud/seed/nocloud/user-data": strings.Replace(userData, "SECRET", strings.TrimSpace(string(secret)), 1),
		"etc/apt/keyrings/pgproxy.asc":         h4.run("cat /srv/dist/pgproxy.asc"),
		"etc/apt/sources.list.d/pgproxy.list":  "deb [signed-by=/etc/apt/keyrings/pgproxy.asc] " + url + "/apt ./\n",
		// The other modules would change the network, the disks and the sources of apt.
		"etc/cloud/cloud.cfg.d/99-test.cfg": "network: {config: disabled}\ncloud_init_modules: [write-files]\ncloud_config_modules: [runcmd]\n" +
			"cloud_final_modules: [package-update-upgrade-install, scripts-user]\n",
		// A failed unit would make the test wait for the end of the boot in vain.
		"etc/systemd/system/cloud-final.service.d/test.conf": "[Service]\nSuccessExitStatus=1\n" +
			"ExecStartPost=sh -c 'systemctl --failed --no-legend >/root/failed; systemctl reset-failed'\n",
	}
	c, disks := cluster{t: t, hosts: map[string]*machine{}}, map[string]string{}
	for _, name := range []string{"h1", "h2", "h3"} {
		if _, err := lab.Add(name, "10.77.0.1"+name[1:]+"/24"); err != nil {
			t.Fatal(err)
		}
		c.hosts[name], disks[name] = new(machine), filepath.Join(t.TempDir(), "disk")
		files["var/lib/cloud/seed/nocloud/meta-data"] = "instance-id: " + name + "\n"
		prepareDisk(t, disks[name], files)
	}
	c.all(func(name string, m *machine) {
		*m = *bootFrom(t, lab.Host(name), name, withAutomation, disk{dir: disks[name], before: "rm /etc/cloud/cloud-init.disabled"})
		m.run("cloud-init status --wait || { cat /var/log/cloud-init-output.log; exit 1; }")
		if failed := m.run("cat failed"); failed != "" {
			t.Errorf("these units have failed on %s, want none:\n%s", name, failed)
		}
		ready := m.run("echo $(($(stat -c %Y /run/cloud-init/result.json -L) - $(stat -c %Y /var/lib/dpkg/status)))")
		if seconds, err := strconv.Atoi(strings.TrimSpace(ready)); err != nil || seconds > 60 {
			t.Errorf("%s was ready %s s after the installation, want at most a minute", name, ready)
		}
		t.Logf("%s was ready %s s after the installation", name, strings.TrimSpace(ready))
		if out := m.run("cat /var/log/cloud-init-output.log"); !strings.Contains(out, "\nprimary h1 ") || strings.Count(out, " streaming ") != 2 {
			t.Errorf("cloud-init on %s has logged\n%s\nwant the primary h1 and two standbys", name, out)
		}
	})
	c.hosts["h1"].server()
	c.survivesFailover(lab, "h1", "h2")
}

// prepareDisk creates the directory of a disk, with files that the machine has at its first boot.
func prepareDisk(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for _, sub := range []string{"second", "../nfs"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for path, text := range files {
		path = filepath.Join(dir, "files", path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// earlierDeb returns a package of the current source whose version is 0.9.0.
func earlierDeb(t *testing.T) string {
	t.Helper()
	build := exec.Command("sh", "-ec", `go build -ldflags '-s -w -X main.version=0.9.0' -o "$1/" ./cmd/pgproxy ./cmd/pgproxy-pcp
		FORMATS=deb scripts/package.sh 0.9.0 "$0" "$1" "$1" >&2; cat "$1"/*.deb`, runtime.GOARCH, t.TempDir())
	build.Dir, build.Stderr = source, os.Stderr
	deb, err := build.Output()
	if err != nil {
		t.Fatalf("make the package: %v", err)
	}
	return string(deb)
}

// TestAutomationWithAnsible runs the role as docs/automation.md describes. It installs from a file, and updates from a
// repository.
func TestAutomationWithAnsible(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, lab := earlierDeb(t), network(t)
	control, url := bootRepository(t, lab)
	c := bootThree(t, lab, withAutomation)
	h1 := c.hosts["h1"]
	key := control.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && echo 'StrictHostKeyChecking accept-new' >.ssh/config && cat .ssh/*.pub")
	c.all(func(_ string, m *machine) { m.runWithInput(key, "install -D /dev/stdin .ssh/authorized_keys") })
	control.runWithInput(deb, "cat >pgproxy_0.9.0_amd64.deb && dpkg -x *.deb / && cp -r /usr/share/doc/pgproxy/deploy/ansible . && mv *.deb /srv/dist/pgproxy.asc ansible")
	control.run("cd ansible && " + documented(t, "automation.md", "Form a cluster", "pgproxy keygen"))
	secret := strings.TrimSpace(control.run("cat ansible/form.secret"))
	playbook := "cd ansible && ANSIBLE_PIPELINING=1 " + documented(t, "automation.md", "Ansible", "ansible-playbook")
	play := func(options string, want int) {
		t.Helper()
		began, line := time.Now(), playbook+" -vvv --diff "+options
		out, err := control.tryFor(5*time.Minute, "", line)
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		got := 0
		for _, m := range regexp.MustCompile(`(?m)^h\d +: ok=\d+ +changed=(\d+)`).FindAllStringSubmatch(out, -1) {
			n, _ := strconv.Atoi(m[1])
			got += n
		}
		if got != want || strings.Contains(out, secret) || regexp.MustCompile(`work_mem: \d`).MatchString(out) {
			t.Errorf("%s reports %d changes, want %d, and neither the secret nor a setting's value:\n%s", line, got, want, out)
		}
		t.Logf("%s took %v", line, time.Since(began).Round(time.Second))
	}

	control.run("touch ansible/pgproxy_0.8.10_amd64.deb ansible/pgproxy_0.9.0~rc1_amd64.deb") // Older packages must be ignored.
	play("--check", 3)
	h1.run("! command -v pgproxy")
	play("", 10)
	c.all(func(_ string, m *machine) {
		m.runWithInput(secret, "! grep -rlsFf - -D skip /etc /root /run /tmp /var/lib/pgproxy | grep .")
	})
	h1.run("pgproxy config set pool.size=33")
	play("", 0)
	control.run(`cd ansible && sed -i s/16MB/24MB/ inventory.yaml && echo '  check_mode: true' >>site.yaml`)
	play("", 1)
	control.run("sed -i /check_mode/d ansible/site.yaml")
	if got := h1.sql("postgres", "SHOW work_mem"); got != "16MB\n" {
		t.Errorf("work_mem after a play in check mode is %q, want 16MB", got)
	}

	control.run("echo '  strategy: free' >>ansible/site.yaml")
	h1.run("pgproxy vip move 10.77.0.100 h2 --if-needed")
	update := "-e pgproxy_package_file= -e pgproxy_version=1.0.0 -e pgproxy_repository=" + url
	play(update, 13)
	var restarts []string
	for name, m := range c.hosts {
		for line := range strings.Lines(m.run("journalctl -o short-unix -u pgproxy | grep -E ': (Stopping|Started) pgproxy' | tail -n 2")) {
			restarts = append(restarts, strings.Fields(line)[0]+" "+name)
		}
	}
	slices.Sort(restarts)
	if got := regexp.MustCompile(`[\d.]+ h`).ReplaceAllString(strings.Join(restarts, " "), "h"); got != "h1 h1 h3 h3 h2 h2" {
		t.Errorf("the stops and starts are %q, want one host at a time, and h2 last", restarts)
	}
	play(update, 0)
	c.hosts["h3"].awaitOutput("pgproxy server psql -Atc 'SHOW work_mem'", "^24MB")

	// While a member is down, the role applies the settings, and then fails.
	c.hosts["h3"].run("pgproxy config show | grep pool.size && systemctl stop pgproxy")
	line := playbook + " " + update + " -e pgproxy_wait=1s -e pgproxy_remove_other_settings=true"
	if out, err := control.tryFor(5*time.Minute, "", line); err == nil || !strings.Contains(out, "not ready after 1s") {
		t.Errorf("%s: %v, want the error of pgproxy status --wait:\n%s", line, err, out)
	}
	c.hosts["h2"].run("pgproxy config show >shown && grep work_mem shown && ! grep pool.size shown")
	c.hosts["h3"].run("systemctl start pgproxy && pgproxy status --wait 50s")
	h1.server()
	c.survivesFailover(lab, "h1", "h2")
}

func TestAutomationLint(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	role, err := exec.Command("tar", "-c", "-C", source+"/deploy", "ansible").Output()
	if err != nil {
		t.Fatal(err)
	}
	m := boot(t, network(t), "h1", withAutomation)
	if out, err := m.tryFor(3*time.Minute, string(role), "tar -x && cd ansible && ansible-lint --offline --strict --profile production"); err != nil {
		t.Errorf("ansible-lint: %v, want no findings:\n%s", err, out)
	}
}
