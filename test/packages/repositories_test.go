package packages

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// withTools is a root file system with pgBackRest, dnf and the tools that sign a release.
const withTools = source + "/bin/debian-tools"

// serveHTTP runs a web server on a new host, and returns its URL.
func serveHTTP(t *testing.T, lab *netlab.Lab, handler http.Handler) string {
	t.Helper()
	host, err := lab.Add("web", "10.77.0.60/24")
	if err != nil {
		t.Fatal(err)
	}
	l, err := host.Listen("tcp", "10.77.0.60:80")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: handler}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return "http://10.77.0.60"
}

// signRelease packages the current binaries as version, and signs them in the machine's directory /srv/dist.
func (m *machine) signRelease(version string) {
	m.t.Helper()
	dir := m.t.TempDir()
	build := exec.Command("sh", "-ec", `mkdir "$2/bin" "$2/dist"; cp bin/pgproxy bin/pgproxy-pcp "$2/bin"
		scripts/package.sh "$0" "$1" "$2/bin" "$2/dist" >/dev/null; tar -c scripts/sign-release.sh -C "$2" dist`, version, runtime.GOARCH, dir)
	build.Dir, build.Stderr = source, os.Stderr
	archive, err := build.Output()
	if err != nil {
		m.t.Fatalf("make the packages: %v", err)
	}
	m.runWithInput(string(archive), "cd /srv && rm -rf dist && tar -x && scripts/sign-release.sh throwaway dist")
}

// TestSignedRepositories follows docs/automation.md with a throwaway key. apt, dnf and the checksums must refuse
// altered files.
func TestSignedRepositories(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	clean, tools := boot(t, lab, "h1", debian), boot(t, lab, "h2", withTools)
	url := serveHTTP(t, lab, http.FileServer(http.Dir(fmt.Sprintf("/proc/%d/root/srv/dist/repository", tools.init))))
	tools.run("gpg --batch --passphrase '' --quick-generate-key throwaway rsa2048 sign never")
	tools.signRelease("1.0.0")
	for _, m := range []*machine{clean, tools} {
		m.runWithInput(tools.run("cat /srv/dist/pgproxy.asc"), "cat >pgproxy.asc; rm -f /etc/apt/sources.list")
	}
	// refuses alters the release, expects an error from command, and restores the release.
	refuses := func(m *machine, alter, command, want string) {
		t.Helper()
		tools.run("cp -a /srv/dist /srv/intact && cd /srv/dist && " + alter)
		if out, err := m.try("", command); err == nil || !strings.Contains(out, want) {
			t.Fatalf("after %s, the command %s returned %v, want an error with %q:\n%s", alter, command, err, want, out)
		}
		tools.run("rm -r /srv/dist && mv /srv/intact /srv/dist")
	}
	damage := func(file string) string {
		return "printf altered | dd bs=1k seek=999 conv=notrunc of=$(echo " + file + ")"
	}
	wantVersion := func(m *machine, query, want string) {
		t.Helper()
		if got := m.run("pgproxy version >/dev/null && " + query); got != want {
			t.Fatalf("%s prints %q, want %q", query, got, want)
		}
	}

	const debVersion = "dpkg-query -W -f '${Version}' pgproxy"
	apt := readProcedure(t, "automation.md", "apt")
	// apt keeps the refused file, and would use it again if the intact one had the same time and size.
	refuses(clean, "cd repository/apt && sed -i s/^Label/label/ InRelease && touch -d yesterday InRelease", apt.step(1, "URL", url), "BADSIG")
	clean.run(apt.step(1, "URL", url))
	wantVersion(clean, debVersion, "1.0.0")
	tools.signRelease("1.0.1")
	refuses(clean, damage("repository/apt/*.deb"), apt.step(2), "Hash Sum mismatch")
	clean.run(apt.step(2))
	wantVersion(clean, debVersion, "1.0.1")

	dnf := readProcedure(t, "automation.md", "dnf")
	tools.run(dnf.step(1))
	tools.runWithInput(dnf.step(2, "URL", url), "install -D /dev/stdin /etc/yum.repos.d/pgproxy.repo")
	install := "rm -rf /var/cache/dnf; " + dnf.step(3, " -y", " -y --releasever 9")
	refuses(tools, "echo >>repository/rpm/repodata/repomd.xml", install, "Bad GPG signature")
	refuses(tools, damage("repository/rpm/*.rpm"), install, "checksum")
	refuses(tools, "cd repository/rpm && rpmsign --delsign *.rpm && createrepo_c . && gpg --yes --armor --detach-sign repodata/repomd.xml", install, "is not signed")
	tools.run(install)
	wantVersion(tools, "rpm -q --queryformat '%{VERSION}' pgproxy", "1.0.1")

	verify := "cd /srv/dist && " + documented(t, "automation.md", "Single files", "gpg")
	refuses(tools, damage("*.deb"), verify, "FAILED")
	refuses(tools, damage("*.deb")+" && sha256sum *.deb >SHA256SUMS", verify, "BAD signature")
	tools.run(verify)
}
