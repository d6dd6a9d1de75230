package host

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/failover"
)

func TestFailoverInEffect(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("secret", "3f9c1a7be2d04856a1c7f0e95b3d6428c4e7a09d1b5f8e23\n")
	write("pgproxy.yaml", `name: h1
data_dir: `+dir+`
backends: [{name: h1, address: "10.0.0.1:5432", agent: h1}]
failover: {synchronous: on}
agent: {data_directory: /data}
watchdog: {listen: "*:9000", secret_file: secret, bootstrap: false, members: [{name: h1, address: "10.0.0.1:9000"}]}`)
	path := filepath.Join(dir, "pgproxy.yaml")
	expect := func(want failover.Synchronous) {
		t.Helper()
		if got, err := FailoverInEffect(path); got.Synchronous != want || err != nil {
			t.Errorf("failover.synchronous is %q (%v), want %q", got.Synchronous, err, want)
		}
	}
	expect(failover.SynchronousOn)

	// The header identifies the cluster by a digest of its secret.
	write("shared.yaml", "# Revision 1 of the shared configuration of the cluster ca146a018ea40d60 (to change it, use pgproxy config)\nfailover: {synchronous: strict}\n")
	expect(failover.SynchronousStrict)

	write("shared.yaml", "damaged")
	_, err := FailoverInEffect(path)
	setuptest.WantError(t, "a damaged copy", err, "copy of the shared configuration")
}
