package clusters

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestFaultsOfNamesAndAddresses runs a member whose virtual IP has no route and whose name stops resolving, and then
// a clone of that member.
func TestFaultsOfNamesAndAddresses(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	server := startCluster(t, pgtest.Options{}).Primary()
	lab, err := netlab.New()
	must(t, err)
	t.Cleanup(func() { must(t, lab.Close()) })
	original, err := lab.Add("p1", "10.77.0.1/24")
	must(t, err)
	clone, err := lab.Add("clone", "10.77.0.2/24")
	must(t, err)

	f := newFront(t, "p1", "*:5432", "")
	const hosts = "10.77.0.1 p1.test\n"
	f.write("hosts", hosts)
	f.write("resolv.conf", "nameserver 10.77.0.2\n") // its port is closed
	f.write("secret", "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=")
	on := func(host *netlab.Host) func(context.Context, string, ...string) *exec.Cmd {
		const script = `mount --bind "$0/hosts" /etc/hosts; mount --bind "$0/resolv.conf" /etc/resolv.conf; exec "$@"`
		return func(ctx context.Context, name string, args ...string) *exec.Cmd {
			return host.Command(ctx, "unshare", append([]string{"--mount", "sh", "-ec", script, f.dir, name}, args...)...)
		}
	}
	expectOn := func(host *netlab.Host, wantStatus int, pattern string, args ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		cmd := on(host)(ctx, args[0], args[1:]...)
		out, _ := cmd.CombinedOutput() // the exit status shows an error
		must(t, compare(strings.Join(args, " "), string(out), cmd.ProcessState.ExitCode(), wantStatus, pattern))
	}
	f.start(on(original), fmt.Sprintf(`watchdog: {listen: "*:9000", secret_file: secret, members: [{name: p1, address: "p1.test:9000"}]}
vip: [{address: 10.78.0.100/24, interface: eth0}]
backends: [{name: h1, address: "%s:%d"}]
health: {timeout: 20s}
`, server.SocketDir, server.Port))

	const advice = "ip route add 10.78.0.0/24 dev eth0"
	f.await(1, advice, "status")
	expectOn(original, 0, "^warning: .*"+advice, binary, "check", f.path("pgproxy.yaml"))
	expectOn(original, 0, "", strings.Fields(advice)...)

	f.write("hosts", "")
	f.await(1, "can no longer resolve p1.test", "status")
	// The clone finds the original only through the addresses in data_dir.
	expectOn(clone, 78, "already running", "env", "NOTIFY_SOCKET="+f.path("notify"), binary, "run", "-c", f.path("pgproxy.yaml"))
	expectOn(clone, 1, "already running as the member p1 at p1.test:9000", binary, "run", "-c", f.path("pgproxy.yaml"))
	f.write("hosts", hosts)
	f.await(0, "", "status")
}
