package member

import (
	"errors"
	"os"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// TestCertificateAfterUpgrade checks that a member uses the certificate of the new version's server before pgproxy
// upgrade finish, as soon as it exists. A joining host is then told to use that of its own server.
func TestCertificateAfterUpgrade(t *testing.T) {
	root := t.TempDir()
	paths := func(version string) pgupgrade.Paths {
		dir := root + "/" + version
		return pgupgrade.Paths{Data: dir, Config: dir + "/postgresql.conf", Bin: "/opt/" + version}
	}
	plan := pgupgrade.Plan{From: 15, To: 17, Old: paths("15"), New: paths("17")}
	check := func(when string, err error, want pgupgrade.Paths) *configs.Config {
		t.Helper()
		if err := errors.Join(err, plan.Write(root)); err != nil {
			t.Fatal(err)
		}
		c := &configs.Config{DataDir: root, Agent: &agent.Config{}}
		c.Agent.SetPaths(plan.Old)
		c.Listen.TLS.CertFile = plan.Old.Data + "/server.crt"
		if UseUpgradedPaths(c); c.Listen.TLS.CertFile != want.Data+"/server.crt" {
			t.Errorf("%s, the certificate is %s, want the one in %s", when, c.Listen.TLS.CertFile, want.Data)
		}
		return c
	}
	plan.Switched = true
	check("before the rebuild", nil, plan.Old)
	err := errors.Join(os.Mkdir(plan.New.Data, 0o700), os.WriteFile(plan.New.Data+"/server.crt", nil, 0o600), os.WriteFile(plan.New.Config, []byte("ssl = on"), 0o600))
	if got := serverFileKeys(check("after the rebuild", err, plan.New)); got["listen.tls.cert_file"] != "ssl_cert_file" {
		t.Errorf("the server's files are %v, want listen.tls.cert_file among them", got)
	}
	plan.Switched = false
	check("before the commit", nil, plan.Old)
}
