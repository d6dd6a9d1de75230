package member

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestSystemd checks that `systemctl status` names the members that a new cluster is waiting for.
func TestSystemd(t *testing.T) {
	awaitNotification(t, false, "STATUS=h1 is waiting for h2 and h3: a new cluster starts when all members are connected.")
}

// TestWitnessIsReadyWithoutCluster checks that `systemctl start` returns before the cluster is founded.
func TestWitnessIsReadyWithoutCluster(t *testing.T) { awaitNotification(t, true, "READY=1") }

// awaitNotification runs one of three members until it sends want to systemd.
func awaitNotification(t *testing.T, witness bool, want string) {
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	m, _, _ := newTestMember(t, map[string]string{"secret": clusterSecret, "pgproxy.yaml": fmt.Sprintf(`name: h1
data_dir: data
listen: {address: "%[1]s", drain: 0s}
metrics: {listen: ""}
pcp: {listen: "", unix_socket: ""}
backends: [{name: h1, address: "127.0.0.1:1"}]
watchdog:
  listen: "%[2]s"
  secret_file: secret
  members: [{name: h1, address: "%[2]s", witness: %[3]t}, {name: h2, address: "127.0.0.1:1"}, {name: h3, address: "127.0.0.1:2"}]
`, pgtest.FreePort(t).Address(), pgtest.FreePort(t).Address(), witness)})
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- m.run(ctx) }()
	defer func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	if err := systemd.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	var all []string
	for buf := make([]byte, 4096); len(all) == 0 || all[len(all)-1] != want; {
		n, err := systemd.Read(buf)
		if err != nil {
			t.Fatalf("%v; it has said\n%s", err, strings.Join(all, "\n"))
		}
		all = append(all, string(buf[:n]))
	}
}
