package upgrade

import (
	"errors"
	"os"
	"strings"
	"testing"
)

func TestNamedDirectory(t *testing.T) {
	root := t.TempDir()
	old, data := root+"/15", root+"/18"
	if err := errors.Join(os.Mkdir(old, 0o700), os.Mkdir(data, 0o700), os.WriteFile(old+"/ca", nil, 0o600),
		os.Symlink(old+"/ca", data+"/linked"), os.Symlink(old, root+"/current"), os.Symlink(data, old+"/away")); err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]string{
		"ROOT/15": old, "ROOT/15/ca": old, "cp %p 'ROOT/15/archive/%f'": old, "[/bin/sh, ROOT/15/hook]": old, "ROOT/15/away": old,
		"linked": old, "../15/ca": old, "ROOT/current/missing": old,
		"": "", "on": "", "ROOT": "", "ROOT/150/ca": "", "ROOT/15-archive": "", "ROOT/18/ca": "",
	} {
		if got := namedDirectory(strings.ReplaceAll(value, "ROOT", root), data, []string{old}); got != want {
			t.Errorf("namedDirectory(%q) = %q, want %q", value, got, want)
		}
	}
}
