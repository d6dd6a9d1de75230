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

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Paths locate one version of a server. They are the keys data_directory, config_file and bin_directory of the agent.
type Paths struct {
	Data   string `json:"data"`
	Config string `json:"config"`
	Bin    string `json:"bin"`
}

// ConfigDirectory returns the directory of the configuration file. It returns "" if that is the data directory, as it is
// everywhere except on Debian.
func (p Paths) ConfigDirectory() string {
	if dir := filepath.Dir(p.Config); dir != p.Data {
		return dir
	}
	return ""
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

// CurrentLog is like Current for agent.log_file.
func (p *Plan) CurrentLog(configured Paths, log string) string {
	if p.Current(configured) != configured {
		return p.Rewrite(log)
	}
	return log
}

// Rewrite replaces the old version's directories in a text with those of the new one. A second call changes nothing.
func (p *Plan) Rewrite(text string) string {
	text = replacePath(text, p.Old.Data, p.New.Data)
	if isShared(p.Old.Bin) {
		key := regexp.MustCompile(`(bin_directory:\s*["']?)` + p.Old.Bin + `($|[^\w./+-])`)
		text = key.ReplaceAllString(text, "${1}"+p.New.Bin+"${2}")
	} else if text = replacePath(text, p.Old.Bin, p.New.Bin); !isShared(p.New.Bin) {
		text = replacePath(text, filepath.Join(p.Old.Bin, "../lib"), filepath.Join(p.New.Bin, "../lib"))
	}
	if dir := p.Old.ConfigDirectory(); dir != "" {
		text = replacePath(text, dir, p.New.ConfigDirectory())
		// Debian's values of external_pid_file and cluster_name, and its server log
		for _, format := range []string{"/var/run/postgresql/%d-%s.pid", "%d/%s", "/var/log/postgresql/postgresql-%d-%s.log"} {
			text = replacePath(text, fmt.Sprintf(format, p.From, filepath.Base(dir)), fmt.Sprintf(format, p.To, filepath.Base(dir)))
		}
	}
	return text
}

// RewriteAll returns a copy of a list with Rewrite applied to each text.
func (p *Plan) RewriteAll(texts []string) []string {
	all := slices.Clone(texts)
	for i, text := range all {
		all[i] = p.Rewrite(text)
	}
	return all
}

// isShared reports whether a directory also has programs that do not belong to PostgreSQL.
func isShared(bin string) bool { return bin == "/usr/bin" || bin == "/usr/local/bin" || bin == "/bin" }

// replacePath replaces a path in a text, where it stands alone or begins a longer path.
func replacePath(text, from, to string) string {
	if !strings.Contains(text, from) {
		return text
	}
	return regexp.MustCompile(`(^|[^\w./+-])`+regexp.QuoteMeta(from)+`($|[^\w.+-])`).ReplaceAllString(text, "${1}"+to+"${2}")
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
		converted := p.convertFile(string(text), main)
		if p.Old.ConfigDirectory() == "" {
			converted = p.relativeIncludes(converted, filepath.Join(p.New.Data, strings.TrimPrefix(path, dir)))
		}
		// The service's umask would take the group's access away.
		return atomicfile.Replace(path, strings.NewReader(converted), 0o600, func(f *os.File) error { return f.Chmod(info.Mode().Perm()) })
	})
}

// relativeIncludes lets a file in the new data directory include others there by relative paths, so that the files also
// work under the name that the directory has before the commit.
func (p *Plan) relativeIncludes(text, file string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if name, path := pgconf.ParseLine(line); pgconf.IsInclude(name) && within(path, p.New.Data) {
			path, _ = filepath.Rel(filepath.Dir(file), path) // Both paths are absolute.
			line = pgconf.FormatLine(name, path)
		}
		b.WriteString(line)
	}
	return b.String()
}

// Digest returns a value that changes with the old version's configuration directory. Files in the data directory
// do not count, because they are converted when the host switches.
func (p *Plan) Digest() (string, error) {
	if p.Old.ConfigDirectory() == "" {
		return "none", nil
	}
	sum := sha256.New()
	err := filepath.WalkDir(p.Old.ConfigDirectory(), func(path string, e fs.DirEntry, err error) error {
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
	return p.checkLinks()
}
