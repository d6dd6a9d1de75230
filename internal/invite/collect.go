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

	"github.com/pgproxy/pgproxy/internal/inputlimit"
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

// Add collects the target of r. The function parse returns the references in one line of a file. It is nil
// for a file that cannot include others.
func (c *Collector) Add(r Reference, parse func(line string) []Reference) error {
	path := filepath.Clean(r.Path)
	if r.Directive == "include_dir" {
		return c.addDirectory(path, parse)
	}
	if slices.ContainsFunc(c.Files, func(f File) bool { return f.Path == path }) {
		return nil
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) && r.Directive == "include_if_exists" {
		return nil
	}
	if err != nil {
		return err
	}
	content, err := inputlimit.ReadFile(path, maxCollectedSize)
	if err != nil {
		return err
	}
	if c.size += len(content); c.size > maxCollectedSize || len(c.Files) == maxCollectedFiles {
		return fmt.Errorf("the configuration has more than %d files or %d bytes", maxCollectedFiles, maxCollectedSize)
	}
	c.Files = append(c.Files, File{Path: path, Mode: info.Mode().Perm(), Content: content})
	if parse == nil {
		return nil
	}
	for line := range strings.Lines(string(content)) {
		for _, r := range parse(strings.TrimRight(line, "\r\n")) {
			if !filepath.IsAbs(r.Path) {
				r.Path = filepath.Join(filepath.Dir(path), r.Path)
			}
			if err := c.Add(r, parse); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Collector) addDirectory(dir string, parse func(line string) []Reference) error {
	if slices.Contains(c.Directories, dir) {
		return nil
	}
	c.Directories = append(c.Directories, dir)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if name := e.Name(); !e.IsDir() && strings.HasSuffix(name, ".conf") && !strings.HasPrefix(name, ".") {
			if err := c.Add(Reference{"include", filepath.Join(dir, name)}, parse); err != nil {
				return err
			}
		}
	}
	return nil
}

// IsInclude reports whether word is an include directive.
func IsInclude(word string) bool {
	return word == "include" || word == "include_if_exists" || word == "include_dir"
}

// ruleToken matches a comment or a token in a line of pg_hba.conf or pg_ident.conf.
var ruleToken = regexp.MustCompile(`#.*|(?:"[^"]*"|[^\s,#"])+`)

// RuleReferences returns the include directive or the @file tokens in a line of pg_hba.conf or pg_ident.conf.
func RuleReferences(line string) (all []Reference) {
	tokens := slices.DeleteFunc(ruleToken.FindAllString(line, -1), func(t string) bool { return t[0] == '#' })
	if len(tokens) == 2 && IsInclude(tokens[0]) {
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
