package pgupgrade

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/atomicfile"
	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// Paths locate one version of a server. They are the keys data_directory, config_file and bin_directory of the agent.
// As on Debian, the configuration file is outside the data directory.
type Paths struct {
	Data   string `json:"data"`
	Config string `json:"config"`
	Bin    string `json:"bin"`
}

// A Plan describes the upgrade for which a host is prepared.
type Plan struct {
	From int   `json:"from"`
	To   int   `json:"to"`
	Old  Paths `json:"old"`
	New  Paths `json:"new"`
	// Set and Unset are the operator's changes to the settings of the new version.
	Set   map[string]string `json:"set,omitempty"`
	Unset []string          `json:"unset,omitempty"`
	// BeforeArchiving is a shell command that must succeed before the new primary archives WAL, or "".
	BeforeArchiving string `json:"before_archiving,omitempty"`
	// Source is the result of Digest when the configuration was converted. It is empty until that is complete.
	Source string `json:"source,omitempty"`
	// Switched is true once the host uses New.
	Switched bool `json:"switched,omitempty"`
}

// Directory returns the directory for the records of an upgrade, within pgproxy's data_dir.
func Directory(dataDir string) string { return filepath.Join(dataDir, "upgrade") }

func planFile(dataDir string) string { return filepath.Join(Directory(dataDir), "plan.json") }

// ReadPlan returns the plan in pgproxy's data_dir, or nil if there is none.
func ReadPlan(dataDir string) (*Plan, error) {
	text, err := os.ReadFile(planFile(dataDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	p := new(Plan)
	if err == nil {
		err = json.Unmarshal(text, p)
	}
	if err == nil {
		// The user postgres can write this file, and commands that run as root act on its paths, so check them.
		err = p.CheckPaths()
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", planFile(dataDir), err)
	}
	return p, nil
}

// Write stores the plan durably in pgproxy's data_dir.
func (p *Plan) Write(dataDir string) error {
	text, err := json.MarshalIndent(p, "", "\t")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(Directory(dataDir), 0o700); err != nil {
		return err
	}
	return errors.Join(atomicfile.Write(planFile(dataDir), append(text, '\n'), 0o600), atomicfile.SyncDir(dataDir))
}

// Current returns the paths to use instead of those in pgproxy.yaml, which keeps the old ones until pgproxy upgrade
// finish. p may be nil.
func (p *Plan) Current(configured Paths) Paths {
	if p != nil && p.Switched && configured == p.Old {
		return p.New
	}
	return configured
}

// Rewrite replaces the old version's directories in a text with those of the new one. A second call changes nothing.
func (p *Plan) Rewrite(text string) string {
	oldConfig, newConfig := filepath.Dir(p.Old.Config), filepath.Dir(p.New.Config)
	name := filepath.Base(oldConfig)
	for _, r := range [][2]string{
		{p.Old.Data, p.New.Data},
		{oldConfig, newConfig},
		{p.Old.Bin, p.New.Bin},
		// Debian's values of external_pid_file and cluster_name
		{fmt.Sprintf("/var/run/postgresql/%d-%s.pid", p.From, name), fmt.Sprintf("/var/run/postgresql/%d-%s.pid", p.To, name)},
		{fmt.Sprintf("%d/%s", p.From, name), fmt.Sprintf("%d/%s", p.To, name)},
	} {
		whole := regexp.MustCompile(`(^|[^\w./+-])` + regexp.QuoteMeta(r[0]) + `($|[^\w.+-])`)
		text = whole.ReplaceAllString(text, "${1}"+r[1]+"${2}")
	}
	return text
}

// convertFile returns a configuration file for the new version. main is true for postgresql.conf.
func (p *Plan) convertFile(text string, main bool) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		name, _ := pgconf.ParseLine(line)
		_, replaced := p.Set[name]
		// The agent writes the settings of a role again. Debian sets stats_temp_directory, which PostgreSQL 15 has removed.
		if !replaced && !slices.Contains(p.Unset, name) && !pgconf.BelongsToRole(name) && name != "stats_temp_directory" {
			b.WriteString(p.Rewrite(strings.TrimSuffix(line, "\n")) + "\n")
		}
	}
	if main {
		for _, name := range slices.Sorted(maps.Keys(p.Set)) {
			b.WriteString(pgconf.FormatLine(name, p.Set[name]))
		}
	}
	return b.String()
}

// ConvertFiles converts the configuration files in a copy of the old version's directory. It can be repeated.
func (p *Plan) ConvertFiles(dir string) error {
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() || filepath.Ext(path) != ".conf" {
			return err
		}
		text, err := os.ReadFile(path)
		info, statErr := e.Info()
		if err = errors.Join(err, statErr); err != nil {
			return err
		}
		main := path == filepath.Join(dir, filepath.Base(p.Old.Config))
		return atomicfile.Write(path, []byte(p.convertFile(string(text), main)), info.Mode().Perm())
	})
}

// Digest returns a value that changes with the old version's configuration directory. Files in the data directory
// do not count, because they are converted when the host switches.
func (p *Plan) Digest() (string, error) {
	sum := sha256.New()
	err := filepath.WalkDir(filepath.Dir(p.Old.Config), func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		fmt.Fprintf(sum, "%q %q\n", path, text)
		return err
	})
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// CheckCurrent returns an error unless the new version can take the place of the server with the given paths.
func (p *Plan) CheckCurrent(server Paths) error {
	now, err := p.Digest()
	_, statErr := os.Lstat(p.New.Data)
	switch {
	case err != nil:
		return fmt.Errorf("read the configuration: %w", err)
	case server != p.Old || now != p.Source:
		return fmt.Errorf("the server's configuration has changed since the host was prepared; run pgproxy upgrade prepare %d again", p.To)
	case statErr == nil:
		return fmt.Errorf("%s exists already; move it elsewhere", p.New.Data)
	}
	return nil
}

// setAsideSuffix and the ID of an upgrade are appended to the directories that its rollback has set aside.
const setAsideSuffix = ".pgproxy-rollback-"

// work returns the directory in which the data is converted, and rehearsal the one for the copies of the schema.
func (p *Plan) work() string      { return p.New.Data + ".pgproxy-upgrade" }
func (p *Plan) rehearsal() string { return p.New.Data + ".pgproxy-rehearsal" }

// Leftovers returns the existing directories that the host no longer needs when the upgrade is finished or given up.
// server has the paths in use. If they are not those of the plan, as after an upgrade by hand, the directories of both
// versions stay.
func (p *Plan) Leftovers(server Paths) (dirs []string) {
	switch {
	case p.Switched && server == p.New:
		dirs = []string{p.Old.Data, filepath.Dir(p.Old.Config)}
	case !p.Switched && server == p.Old && !exists(p.New.Data):
		dirs = []string{filepath.Dir(p.New.Config)}
	}
	for _, data := range []string{p.Old.Data, p.New.Data} {
		aside, _ := filepath.Glob(data + setAsideSuffix + "*") // CheckPaths rules out a malformed pattern.
		dirs = append(dirs, aside...)
	}
	return slices.DeleteFunc(append(dirs, p.work(), p.rehearsal()), func(dir string) bool { return !exists(dir) })
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
