package pgupgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// debianPlan returns the plan of an upgrade from 15 to 18 below root.
func debianPlan(root string) *Plan {
	paths := func(version string) Paths {
		return Paths{root + "/var/lib/postgresql/" + version + "/main", root + "/etc/postgresql/" + version + "/main/postgresql.conf", "/usr/lib/postgresql/" + version + "/bin"}
	}
	return &Plan{From: 15, To: 18, Old: paths("15"), New: paths("18")}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestConvertFile(t *testing.T) {
	p := debianPlan("")
	p.Old.Data, p.New.Data = "/pgdata", "/pgdata-18"
	p.Set, p.Unset = map[string]string{"work_mem": "it's"}, []string{"old_snapshot_threshold"}
	const old = `data_directory = '/pgdata'		# comment
hba_file = '/etc/postgresql/15/main/pg_hba.conf'
external_pid_file = '/var/run/postgresql/15-main.pid'
cluster_name = '15/main'
archive_command = 'cp /pgdata/%p /backup/pgdata/15/main/%f && touch /pgdata2'
WORK_MEM 4MB
old_snapshot_threshold = 1
stats_temp_directory = '/var/run/postgresql/15-main.pg_stat_tmp'
synchronous_standby_names = 'h2'
max_connections = 15`
	const want = `data_directory = '/pgdata-18'		# comment
hba_file = '/etc/postgresql/18/main/pg_hba.conf'
external_pid_file = '/var/run/postgresql/18-main.pid'
cluster_name = '18/main'
archive_command = 'cp /pgdata-18/%p /backup/pgdata/15/main/%f && touch /pgdata2'
max_connections = 15
work_mem = 'it''s'
`
	for _, text := range []string{old, want} { // A second conversion changes nothing.
		if got := p.convertFile(text, true); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	}
}

func TestRewrite(t *testing.T) {
	redHat := &Plan{
		From: 15, To: 18, Old: Paths{"/var/lib/pgsql/data", "/var/lib/pgsql/data/postgresql.conf", "/usr/bin"},
		New: Paths{"/var/lib/pgsql/data-18", "/var/lib/pgsql/data-18/postgresql.conf", "/usr/pgsql-18/bin"},
	}
	for _, c := range []struct {
		plan       *Plan
		text, want string
	}{
		{redHat, "bin_directory: /usr/bin\n", "bin_directory: /usr/pgsql-18/bin\n"},
		{redHat, "PATH=/usr/bin /usr/bin/pgbackrest /usr/lib /var/lib/pgsql/data/%p", "PATH=/usr/bin /usr/bin/pgbackrest /usr/lib /var/lib/pgsql/data-18/%p"},
		{debianPlan(""), "log_file: /var/log/postgresql/postgresql-15-main.log", "log_file: /var/log/postgresql/postgresql-18-main.log"},
		{debianPlan(""), "$libdir:/usr/lib/postgresql/15/lib", "$libdir:/usr/lib/postgresql/18/lib"},
	} {
		if got := c.plan.Rewrite(c.plan.Rewrite(c.text)); got != c.want {
			t.Errorf("Rewrite(%q) = %q, want %q", c.text, got, c.want)
		}
	}
}

func TestSibling(t *testing.T) {
	for dir, want := range map[string]string{"/wal": "/wal-18", "/wal-15": "/wal-18", "/wal/15": "/wal/18", "/wal115": "/wal115-18"} {
		if got := Sibling(dir, 15, 18); got != want {
			t.Errorf("Sibling(%q) = %q, want %q", dir, got, want)
		}
	}
}

func TestCheckLinks(t *testing.T) {
	for file, want := range map[string]string{
		"/space/PG_15_1/1": "<nil>", "/space/PG_18_1/1": "does not belong to this server", "/wal-18/1": "needs it for its WAL",
	} {
		root := t.TempDir()
		p := debianPlan(root)
		write(t, root+file, "")
		err := errors.Join(os.MkdirAll(p.Old.Data+"/pg_tblspc", 0o700), os.Symlink(root+"/space", p.Old.Data+"/pg_tblspc/1"), os.Symlink(root+"/wal", p.Old.Data+"/pg_wal"))
		if err = errors.Join(err, p.checkLinks()); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with %s: got %v, want %q", file, err, want)
		}
	}
}

func TestTablespaceInWALDirectory(t *testing.T) {
	root := t.TempDir()
	p := debianPlan(root)
	err := errors.Join(os.MkdirAll(p.Old.Data+"/pg_tblspc", 0o700), os.Symlink(root+"/disk/space", p.Old.Data+"/pg_tblspc/1"), os.Symlink(root+"/disk", p.Old.Data+"/pg_wal"))
	if err = errors.Join(err, p.checkLinks()); !strings.Contains(fmt.Sprint(err), "within the WAL directory") {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestLeftovers(t *testing.T) {
	for name, c := range map[string]struct {
		switched, newData, usesNew bool
		want                       []string
	}{
		"upgraded":                 {true, true, true, []string{"/var/lib/postgresql/15/main", "/etc/postgresql/15/main"}},
		"given up":                 {false, false, false, []string{"/etc/postgresql/18/main"}},
		"upgraded by hand":         {false, true, true, nil},
		"being upgraded by hand":   {false, true, false, nil},
		"restored to the old data": {true, true, false, nil},
	} {
		root := t.TempDir()
		p := debianPlan(root)
		p.Switched = c.switched
		aside := p.Old.Data + setAsideSuffix + "7"
		for _, file := range []string{p.Old.Config, p.New.Config, p.Old.Data + "/PG_VERSION", aside + "/PG_VERSION"} {
			write(t, file, "")
		}
		if c.newData {
			write(t, p.New.Data+"/PG_VERSION", "")
		}
		server := map[bool]Paths{false: p.Old, true: p.New}[c.usesNew]
		var want []string
		for _, dir := range c.want {
			want = append(want, root+dir)
		}
		if got, want := p.Leftovers(server), append(want, aside); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestReadPlanRejectsStrangePaths(t *testing.T) {
	p, dir := debianPlan(""), t.TempDir()
	p.New.Bin = "/bin\nname: other"
	if err := p.Write(dir); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadPlan(dir); err == nil {
		t.Errorf("got %+v, want an error", got)
	}
}

func TestRefusal(t *testing.T) {
	archives := func(f *Facts) { f.ArchiveMode, f.ArchiveCommand = "on", "cp %p /old/%f" }
	for name, c := range map[string]struct {
		change func(*Facts, *Plan, *Circumstances)
		want   string // "" if the upgrade is allowed
	}{
		"plain":                {func(*Facts, *Plan, *Circumstances) {}, ""},
		"other superuser":      {func(f *Facts, _ *Plan, _ *Circumstances) { f.InstallUser = false }, "initdb"},
		"subscription":         {func(f *Facts, _ *Plan, _ *Circumstances) { f.Subscriptions = 1 }, "subscriptions" + Manual},
		"prepared transaction": {func(f *Facts, _ *Plan, _ *Circumstances) { f.Transactions = 1 }, "prepared transactions"},
		"operator's standbys":  {func(f *Facts, _ *Plan, _ *Circumstances) { f.SynchronousNames = "h2" }, "synchronous_standby_names"},
		"pgproxy's standbys":   {func(f *Facts, _ *Plan, c *Circumstances) { f.SynchronousNames, c.ManagesSync = "h2", true }, ""},
		"slot":                 {func(f *Facts, _ *Plan, _ *Circumstances) { f.Slots = []string{"feed"} }, "--lose-slots"},
		"slot given up":        {func(f *Facts, _ *Plan, c *Circumstances) { f.Slots, c.LoseSlots = []string{"feed"}, true }, ""},
		"idle slot on 17":      {func(f *Facts, p *Plan, _ *Circumstances) { f.IdleSlots, p.From = []string{"feed"}, 17 }, "no consumer: feed"},
		"archive":              {func(f *Facts, _ *Plan, _ *Circumstances) { archives(f) }, "old WAL archive"},
		"archive library":      {func(f *Facts, _ *Plan, _ *Circumstances) { f.ArchiveMode, f.ArchiveLibrary = "on", "basic_archive" }, "old WAL archive"},
		"same archive":         {func(f *Facts, p *Plan, _ *Circumstances) { archives(f); p.Set["archive_command"] = f.ArchiveCommand }, "old WAL archive"},
		"new archive":          {func(f *Facts, p *Plan, _ *Circumstances) { archives(f); p.Set["archive_command"] = "other" }, ""},
		"old restore_command": {func(f *Facts, p *Plan, _ *Circumstances) {
			archives(f)
			p.Set["archive_command"], f.RestoreCommand = "other", "cp /old/%f %p"
		}, "old WAL archive"},
		"command": {func(f *Facts, p *Plan, _ *Circumstances) { archives(f); p.BeforeArchiving = "true" }, ""},
		"no archive_command": {func(f *Facts, p *Plan, _ *Circumstances) {
			archives(f)
			p.Unset = []string{"archive_command"}
		}, "without an archive_command"},
	} {
		f, p, circumstances := &Facts{Primary: true, InstallUser: true, ArchiveMode: "off"}, debianPlan(""), &Circumstances{}
		p.Set = map[string]string{}
		c.change(f, p, circumstances)
		if err := f.Refusal(p, *circumstances); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
