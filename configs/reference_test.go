package configs

import (
	_ "embed"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/internal/patroni"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// reference is the commented file that documents every key.
//
//go:embed pgproxy.yaml
var reference string

func TestReferenceEqualsDefault(t *testing.T) {
	f := Parse("/etc/pgproxy/pgproxy.yaml", []byte(reference))
	if len(f.Faults) > 0 || len(f.Warnings) > 0 {
		t.Fatalf("faults:\n%v\nwarnings:\n%v", f.Faults, f.Warnings)
	}
	want := Default()
	want.Backends = []proxy.BackendConfig{{Name: "h1", Address: "127.0.0.1:5432", Weight: 1}}
	want.Balance.ConsistencySet = true
	if !reflect.DeepEqual(f.Config, want) {
		t.Errorf("got\n%+v\nwant\n%+v", f.Config, want)
	}
}

// uncommented returns the reference file with its commented-out settings enabled.
func uncommented() string {
	return regexp.MustCompile(`(?m)^( *)#(\S)`).ReplaceAllString(reference, "$1$2")
}

// TestReferenceIsComplete checks that the reference file has every key, and that the defaults in its
// commented-out lines are correct.
func TestReferenceIsComplete(t *testing.T) {
	f := Parse("/etc/pgproxy/pgproxy.yaml", []byte(uncommented()))
	if len(f.Faults) > 0 {
		t.Fatalf("faults:\n%v", f.Faults)
	}
	index := regexp.MustCompile(`\[\d+\]`)
	written := make(map[string]bool)
	for path := range f.positions {
		written[index.ReplaceAllString(path, "[]")] = true
	}
	for _, path := range keys(reflect.TypeFor[Config](), "") {
		// The sections of a cluster are documented at the top level.
		if !written[path] && !written[strings.TrimPrefix(path, "clusters[].")] {
			t.Errorf("the reference does not have %s", path)
		}
	}

	server := agent.Default()
	server.DataDirectory = "/var/lib/postgresql/15/main"
	server.Tablespaces = map[string]string{}
	server.Storage = &drbd.Config{Kind: "drbd", Resource: "r0", Mount: "/var/lib/postgresql", Filesystem: "ext4"}
	want := Default()
	want.Name = "h2"
	want.Backends = []proxy.BackendConfig{
		{Name: "h1", Address: "127.0.0.1:5432", Weight: 1},
		{
			Name: "h3", Address: "10.77.0.13:5432", Weight: 1, MaxConnections: 200, Agent: "h3", ReplicationAddress: "10.78.0.13:5432",
			FailoverPriority: new(1), Synchronous: new(true),
		},
		{Name: "h2", Address: "10.77.0.12:5432", Weight: 1, Agent: "h2", Storage: "drbd"},
		{Name: "h4", Address: "10.77.0.14:5432", Weight: 1, Agent: "h4", Storage: "drbd", ReplicationAddress: "10.78.0.14:5432"},
	}
	want.Balance.ConsistencySet = true
	want.Balance.Redirects = []lb.Redirect{{User: "report_.*", To: "standby"}}
	want.Pool.Prepare = &[]pool.PrepareRule{{Database: "shop", Except: []string{"FROM events"}}}
	want.Limits = []proxy.LimitConfig{{}}
	want.Failover.Patroni = &patroni.Config{URLs: []string{"https://10.77.0.11:8008"}, BackendURLs: map[string]string{}}
	want.Clusters = []ClusterConfig{want.defaultCluster()}
	want.Clusters[0].Name, want.Clusters[0].Backends = "billing", []proxy.BackendConfig{{Name: "b1", Address: "10.77.1.11:5432", Weight: 1}}
	want.Routes = []proxy.RouteConfig{{Pool: pool.RouteConfig{Mode: pool.Transaction, Size: new(50), Min: new(0), Bounded: new(false)}}}
	want.OnEvent = []hook.Config{hook.Default()}
	want.OnEvent[0].Command = []string{"/usr/local/bin/notify"}
	want.Agent = &server
	w := watchdog.Default()
	w.Listen, w.SecretFile = "10.77.0.12:9000", "/etc/pgproxy/secret"
	w.Members = []watchdog.Member{
		{Name: "h1", Address: "10.77.0.11:9000", OtherAddresses: "10.79.0.11:9000"},
		{Name: "h2", Address: "10.77.0.12:9000"},
		{Name: "h3", Address: "10.77.0.13:9000"},
	}
	w.Fence.Devices = []watchdog.FenceDevice{
		{Member: "h1", Agent: "/usr/sbin/fence_ipmilan", Options: []string{"ip=10.77.1.11", "username=fence"}},
		{Member: "h2", Agent: "/usr/sbin/fence_ipmilan", Options: []string{"ip=10.77.1.12", "username=fence"}},
	}
	want.Watchdog = &w
	want.VIP = []vip.Config{{Address: "10.77.0.100/24", Interface: "eth0"}}
	if !reflect.DeepEqual(f.Config, want) {
		t.Errorf("got\n%+v\nwant\n%+v", f.Config, want)
	}
}

// keys returns the paths of all keys in a section, including nested sections.
func keys(t reflect.Type, path string) []string {
	switch t.Kind() {
	case reflect.Pointer:
		return keys(t.Elem(), path)
	case reflect.Slice:
		return keys(t.Elem(), path+"[]")
	case reflect.Struct:
		var all []string
		for key, i := range fieldsOf(t) {
			all = append(all, join(path, key))
			all = append(all, keys(t.Field(i).Type, join(path, key))...)
		}
		return all
	default:
		return nil
	}
}

// TestEveryFieldHasAKey checks that the file can set every field of Config.
func TestEveryFieldHasAKey(t *testing.T) {
	var check func(typ reflect.Type, path string)
	check = func(typ reflect.Type, path string) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice:
			check(typ.Elem(), path)
		case reflect.Struct:
			for i := range typ.NumField() {
				field := typ.Field(i)
				if field.Tag.Get("yaml") == "" {
					t.Errorf("%s.%s has no yaml tag", path, field.Name)
				}
				check(field.Type, path+"."+field.Name)
			}
		default:
		}
	}
	check(reflect.TypeFor[Config](), "Config")
}

func TestReferenceIsReadable(t *testing.T) {
	for i, line := range strings.Split(reference, "\n") {
		if len(line) > 100 || strings.TrimRight(line, " ") != line {
			t.Errorf("line %d is longer than 100 bytes or ends in a space", i+1)
		}
	}
}
