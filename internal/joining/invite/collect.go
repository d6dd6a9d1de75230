package invite

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// These are the limits of one Collector. Its files must fit into the response to a call between members.
const (
	maxCollectedFiles = 500
	maxCollectedSize  = 5 << 20 // bytes in all files
)

// Reference is an include directive in a configuration file.
type Reference struct{ Directive, Path string }

// Collector gathers configuration files and the files that they include.
type Collector struct {
	Files       []File
	Directories []string // targets of include_dir
	size        int      // bytes in Files
}

// AddSettings collects a file in the syntax of postgresql.conf.
func (c *Collector) AddSettings(path string) error {
	_, err := pgconf.Files{Read: c.read, List: c.list}.Settings(filepath.Clean(path))
	return err
}

// Add collects the target of r, which is not in the syntax of postgresql.conf. The function parse returns the
// references in one line of a file. It is nil for a file that cannot include others.
func (c *Collector) Add(r Reference, parse func(line string) []Reference) error {
	path := filepath.Clean(r.Path)
	if r.Directive == "include_dir" {
		paths, err := c.list(path)
		for i := 0; i < len(paths) && err == nil; i++ {
			err = c.Add(Include(paths[i]), parse)
		}
		return err
	}
	if c.find(path) >= 0 {
		return nil
	}
	content, err := c.read(path)
	if errors.Is(err, fs.ErrNotExist) && r.Directive == "include_if_exists" {
		return nil
	}
	if err != nil || parse == nil {
		return err
	}
	for line := range strings.Lines(continuation.ReplaceAllString(string(content), "")) {
		for _, r := range parse(strings.TrimRight(line, "\r\n")) {
			if err := c.Add(Reference{r.Directive, pgconf.Resolve(path, r.Path)}, parse); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Collector) find(path string) int {
	return slices.IndexFunc(c.Files, func(f File) bool { return f.Path == path })
}

// read adds a file to Files unless it is there, and returns its content.
func (c *Collector) read(path string) ([]byte, error) {
	if i := c.find(path); i >= 0 {
		return c.Files[i].Content, nil
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	content, err := inputlimit.ReadFile(path, maxCollectedSize)
	if err != nil {
		return nil, err
	}
	if c.size += len(content); c.size > maxCollectedSize || len(c.Files) == maxCollectedFiles {
		return nil, fmt.Errorf("the configuration has more than %d files or %d bytes", maxCollectedFiles, maxCollectedSize)
	}
	c.Files = append(c.Files, File{Path: path, Mode: info.Mode().Perm(), Content: content})
	return content, nil
}

// list adds the target of include_dir to Directories unless it is there, and returns the files that it includes.
func (c *Collector) list(dir string) ([]string, error) {
	if !slices.Contains(c.Directories, dir) {
		c.Directories = append(c.Directories, dir)
	}
	return pgconf.List(dir)
}

// continuation matches the end of a line that continues on the next one.
var continuation = regexp.MustCompile(`\\\r?\n`)

// ruleToken matches a comment or a token in a line of pg_hba.conf or pg_ident.conf.
var ruleToken = regexp.MustCompile(`#.*|(?:"[^"]*"|[^\s,#"])+`)

// RuleReferences returns the include directive or the @file tokens in a line of pg_hba.conf or pg_ident.conf.
func RuleReferences(line string) (all []Reference) {
	tokens := slices.DeleteFunc(ruleToken.FindAllString(line, -1), func(t string) bool { return t[0] == '#' })
	if len(tokens) == 2 && pgconf.IsInclude(tokens[0]) {
		return []Reference{{tokens[0], strings.ReplaceAll(tokens[1], `"`, "")}}
	}
	for _, t := range tokens {
		if len(t) > 1 && t[0] == '@' {
			all = append(all, Reference{"include", strings.ReplaceAll(t[1:], `"`, "")})
		}
	}
	return all
}

// Include returns the Reference for a file that must exist.
func Include(path string) Reference { return Reference{"include", path} }

// IncludeIfExists returns the Reference for an optional file.
func IncludeIfExists(path string) Reference { return Reference{"include_if_exists", path} }
