package member

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// hostWith writes files to a new directory, and parses a configuration there whose server has the data directory pg.
func hostWith(t *testing.T, more string, files map[string]string) (f *configs.File, dir string) {
	t.Helper()
	dir = t.TempDir()
	files["pgproxy.yaml"] = more + `
name: h1
data_dir: state
backends: [{name: h1, address: "10.0.0.1:5432", agent: h1}]
agent: {data_directory: ` + dir + `/pg}
watchdog: {listen: "*:9000", secret_file: secret, bootstrap: false, members: [{name: h1, address: "10.9.0.1:9000"}]}`
	files["secret"] = clusterSecret
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if f = configs.Parse(filepath.Join(dir, "pgproxy.yaml"), []byte(files["pgproxy.yaml"])); len(f.Faults) > 0 {
		t.Fatal(f.Faults)
	}
	return f, dir
}

func TestMemberHosts(t *testing.T) {
	f, _ := hostWith(t, "", map[string]string{})
	s := &cluster.State{Hosts: []cluster.Host{
		{Name: "h1", Address: "10.9.0.99:9000"},
		{Name: "h2", Address: "10.9.0.2:9000", OtherAddresses: "10.8.0.2:9000", Backends: `[{name: h2, address: "10.0.0.2:5432", agent: h2}, {name: x, address: "10.0.0.7:5432"}]`},
		{Name: "gone", Address: "10.9.0.3:9000", Removed: true, Backends: `[{name: gone, address: "10.0.0.3:5432", agent: gone}]`},
		{Name: "w", Address: "10.9.0.4:9000", Witness: true},
	}}
	if got := memberHosts(f.Config, s); got != nil {
		t.Errorf("without a cluster state: got %v, want nil", got)
	}
	s.Backends = []cluster.Backend{{Name: "h1"}}
	got, want := slices.Sorted(slices.Values(memberHosts(f.Config, s))), []string{"10.0.0.1", "10.0.0.2", "10.8.0.2", "10.9.0.1", "10.9.0.2"}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEarlierSetUp(t *testing.T) {
	const wide = "host all all 10.0.0.0/24 scram-sha-256  # pgproxy init\n"
	for _, tc := range []struct{ keys, ssl, hba, want string }{
		{WrittenBy, "on", wide, "10.0.0.0/24, rules, TLS"},
		{"auth: {hba_file: own}\nlisten: {tls: {mode: disable}}", "on", wide, "10.0.0.0/24"},
		{WrittenBy, "off", "host all pgproxy 10.0.0.0/24 scram-sha-256  # pgproxy init\n", "rules"},
		{WrittenBy, "on", "", "TLS"},
		{WrittenBy, "off", "", ""},
		{"", "on", "host all all 10.0.0.0/24 scram-sha-256\n", ""},
	} {
		f, _ := hostWith(t, tc.keys, map[string]string{"pg/postgresql.conf": "ssl = " + tc.ssl, "pg/pg_hba.conf": tc.hba})
		text := EarlierSetUp(f.Config, f.Name)
		got := slices.DeleteFunc([]string{"10.0.0.0/24", "rules", "TLS"}, func(word string) bool { return !strings.Contains(text, word) })
		if strings.Join(got, ", ") != tc.want {
			t.Errorf("%+v: got %q", tc, text)
		}
	}
}

// TestServerKeyStaysOnItsHost also checks that the member starts while the data directory lacks the files.
func TestServerKeyStaysOnItsHost(t *testing.T) {
	f, dir := hostWith(t, "listen: {tls: {cert_file: pg/server.crt, key_file: pg/server.key}}", map[string]string{
		"pg/postgresql.conf": "ssl = on", "pg/server.crt": "", "state/agent/configuration/server.crt": "", "state/agent/configuration/server.key": "",
	})
	useSavedServerFiles(f)
	if tls := f.Config.Listen.TLS; tls.CertFile != dir+"/pg/server.crt" || tls.KeyFile != dir+"/state/agent/configuration/server.key" || len(f.Warnings) != 1 {
		t.Errorf("got %+v and the warnings %v, want the agent's copy of only the key", tls, f.Warnings)
	}
	var o invite.Offer
	err := offerFiles(f.Config, invite.Host{Name: "h2"}, &o)
	want := map[string]string{"listen.tls.cert_file": "ssl_cert_file", "listen.tls.key_file": "ssl_key_file"}
	if err != nil || len(o.Files) != 1 || len(o.Withheld) > 0 || !maps.Equal(o.ServerFiles, want) {
		t.Errorf("got %v and %+v, want only the secret and the server files %v", err, o, want)
	}
}
