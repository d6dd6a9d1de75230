package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/proxy"
)

func TestSetupSQLOfCluster(t *testing.T) {
	file := filepath.Join(writeFiles(t, map[string]string{"f": `monitor: {user: common}
clusters:
  - {name: a, backends: [{name: h1, address: "127.0.0.1:1"}], monitor: {user: own, password_file: not-yet-written}}
  - {name: b, backends: [{name: h1, address: "127.0.0.1:1"}]}
`}), "f")
	for cluster, user := range map[string]string{"a": "own", "b": "common", "main": "common"} {
		_, want, _ := pgproxy(t, "setup-sql", "--user", user)
		if status, got, stderr := pgproxy(t, "setup-sql", "-c", file, "--cluster", cluster); status != exitOK || got != want {
			t.Errorf("%s: status %d, %s; the SQL is not that for %s", cluster, status, stderr, user)
		}
	}
	for _, args := range []string{"--cluster c", "--cluster a --user own"} {
		if status, _, _ := pgproxy(t, append([]string{"setup-sql", "-c", file}, strings.Fields(args)...)...); status != exitUsage {
			t.Errorf("%s: status %d", args, status)
		}
	}
}

func TestNoticesOf(t *testing.T) {
	one := &configs.Config{Backends: make([]proxy.BackendConfig, 1)}
	several := &configs.Config{Backends: one.Backends, Clusters: make([]configs.ClusterConfig, 2)}
	all := []string{"h1: slow", "cluster: paused", "cluster a: h1: slow", "cluster ab: h1: slow"}
	named := []string{"cluster main: h1: slow", "cluster main: cluster: paused", all[2], all[3]}
	for name, want := range map[string][]string{"": named, "main": named[:2], "a": named[2:3], "ab": named[3:], "h1": nil} {
		if got := noticesOf(several, name, all); !slices.Equal(got, want) {
			t.Errorf("%q: %q, want %q", name, got, want)
		}
	}
	if got := noticesOf(one, "", all[:2]); !slices.Equal(got, all[:2]) {
		t.Errorf("the warnings of a single cluster became %q", got)
	}
}

func TestCheckWarnsOfClusterWithoutRoute(t *testing.T) {
	file := filepath.Join(writeFiles(t, map[string]string{"f": `pcp: {listen: "", unix_socket: ""}
clusters:
  - {name: a, backends: [{name: h1, address: "127.0.0.1:1"}]}
  - {name: b, backends: [{name: h1, address: "127.0.0.1:1"}]}
routes: [{database: shop, cluster: a}]
`}), "f")
	status, _, stderr := pgproxy(t, "check", file)
	if status != exitOK || strings.Contains(stderr, "clusters[0]") || !strings.Contains(stderr, "clusters[1].name: no route leads") {
		t.Errorf("status %d, %s", status, stderr)
	}
}
