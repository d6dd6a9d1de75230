package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

// write writes files below the working directory.
func write(t *testing.T, files map[string]string) {
	t.Helper()
	for name, content := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestChangedTests(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	mustGit := func(commands ...string) {
		t.Helper()
		for _, command := range commands {
			if _, err := git(strings.Fields("-c user.name=test -c user.email=test@example.com " + command)...); err != nil {
				t.Fatal(err)
			}
		}
	}
	expect := func(want map[string][]string) {
		t.Helper()
		if got, err := changedTests("main"); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("changedTests() = %v, %v, want %v", got, err, want)
		}
	}
	write(t, map[string]string{
		"a/a_test.go":   "package a; func TestSame() {}; func TestEdited() {}",
		"a/old_test.go": "package a; func TestMoved() {}; func TestDeleted() {}",
	})
	mustGit("init -b main", "add .", "commit -m base", "switch -c change")
	expect(map[string][]string{})

	write(t, map[string]string{"b/b_test.go": "package b; func TestCommitted() {}; func TestMain() {}; func helper() {}"})
	mustGit("rm a/old_test.go", "add .", "commit -m change")
	write(t, map[string]string{
		"a/a_test.go":          "package a; func TestSame() {}; func TestEdited() { edit() }; func TestMoved() {}",
		"a/testdata/x_test.go": "package x; func TestData() {}",
		"c/c_test.go":          "package c; func TestUntracked() {}",
	})
	expect(map[string][]string{"a": {"TestEdited"}, "b": {"TestCommitted"}, "c": {"TestUntracked"}})
}

// TestRepeat runs a test that fails at its third run, in a module of its own.
func TestRepeat(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, map[string]string{"nested/go.mod": "module nested", "nested/flaky_test.go": `package nested
import ("os"; "testing")
func TestFlaky(t *testing.T) {
	if os.Mkdir("first", 0o755) != nil && os.Mkdir("second", 0o755) != nil { t.Error("flaked") }
}`})
	err := repeat(t.Context(), "nested", []string{"TestFlaky"}, options{count: 5, load: 1, limit: time.Hour})
	if err == nil || !strings.HasPrefix(err.Error(), "run 3: ") || !strings.Contains(err.Error(), "flaked") {
		t.Errorf("repeat() = %v, want the failure of run 3", err)
	}
}
