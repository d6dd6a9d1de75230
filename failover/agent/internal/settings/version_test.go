package settings

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestConvert checks that config unset does not bring back the old version's values.
func TestConvert(t *testing.T) {
	k := New(Deps{RecordFile: filepath.Join(t.TempDir(), "record")})
	k.record.Own = autoconf.Entries{"archive_command": autoconf.Value("old"), "ssl_ca_file": autoconf.Value("/15/ca"), "work_mem": {}}
	if err := k.Convert(func(name, _ string) (string, bool) {
		return map[string]string{"ssl_ca_file": "/18/ca"}[name], name != "archive_command"
	}); err != nil {
		t.Fatal(err)
	}
	want := autoconf.Entries{"archive_command": {}, "ssl_ca_file": autoconf.Value("/18/ca"), "work_mem": {}}
	if got := k.record.wanted(new(cluster.Shared)); !maps.Equal(got, want) {
		t.Errorf("without shared values, the entries are %v, want %v", got, want)
	}
}

func TestWarningForStoppedArchiving(t *testing.T) {
	shared := &cluster.Shared{Values: map[string]string{"postgresql.archive_command": "shared"}}
	for _, c := range []struct {
		conf  string
		own   autoconf.Entry
		warns bool
	}{
		{"archive_mode = on", autoconf.Entry{}, true},
		{"archive_mode = on", autoconf.Value("own"), false},
		{"archive_mode = on\narchive_command = 'own'", autoconf.Entry{}, false},
		{"archive_mode = on\narchive_command = 'own'", autoconf.Value(""), true},
		{"archive_mode = on\narchive_library = 'own'", autoconf.Entry{}, false},
		{"archive_mode = off", autoconf.Entry{}, false},
	} {
		dir := t.TempDir()
		conf := filepath.Join(dir, "postgresql.conf")
		if err := errors.Join(os.WriteFile(conf, []byte(c.conf), 0o600), os.WriteFile(autoconf.Path(dir), []byte("archive_command = 'shared'"), 0o600)); err != nil {
			t.Fatal(err)
		}
		k := New(Deps{
			Managed: true, AutoConf: autoconf.New(func() string { return dir }, nil, nil), ConfigFile: func() string { return conf },
			Shared: func() *cluster.Shared { return shared }, Idle: func() bool { return true },
		})
		k.record.Own = autoconf.Entries{"archive_command": c.own}
		if got := k.Warnings(new(cluster.Shared)); (len(got) > 0) != c.warns {
			t.Errorf("with %q and the own entry %v, the warnings are %q, want one: %t", c.conf, c.own, got, c.warns)
		}
	}
}
