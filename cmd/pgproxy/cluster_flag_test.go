package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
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
	all := []string{"h1: slow", "cluster: paused", "cluster a: h1: slow", "cluster ab: h1: slow"}
	for name, want := range map[string][]string{"main": all[:2], "a": all[2:3], "ab": all[3:], "h1": nil} {
		if got := noticesOf(name, slices.Clone(all)); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}
