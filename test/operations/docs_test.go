package operations

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/testing/build"
)

// pages returns the paths of all Markdown pages for users and developers, relative to the repository.
func pages(t *testing.T) []string {
	t.Helper()
	var all []string
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/dev/*.md"} {
		found, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no page matches %s: %v", pattern, err)
		}
		all = append(all, found...)
	}
	return all
}

// TestDocumentedCommandsExist checks that every pgproxy and pgproxy-pcp command in the documentation exists
// and accepts the options shown with it.
func TestDocumentedCommandsExist(t *testing.T) {
	dir, binaries := t.TempDir(), t.TempDir()
	for _, name := range []string{"pgproxy", "pgproxy-pcp", "pgproxy-demo"} {
		// The test reads only help texts, and starts the binaries hundreds of times.
		built, err := build.Program(t.Context(), binaries, name, build.Options{Static: true})
		if err == nil {
			err = os.Symlink(built, filepath.Join(dir, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	mention := regexp.MustCompile("(?:^    |`|sudo |\\| |-u postgres |    bin/)(pgproxy-pcp|pgproxy)((?: [a-z][a-z-]*)+)((?: [A-Za-z0-9./:<>=-]+)*)")
	found := 0
	for _, page := range pages(t) {
		for line := range strings.Lines(readFile(t, filepath.Join(root, page))) {
			if strings.HasPrefix(line, "|") { // In a table, a bar separates cells and is not a shell pipe.
				line = strings.ReplaceAll(line, "|", "")
			}
			for _, m := range mention.FindAllStringSubmatch(line, -1) {
				found++
				if why := checkCommand(dir, m[1], strings.Fields(m[2]), m[3]); why != "" {
					t.Errorf("%s: %q: %s", page, strings.TrimSpace(m[0]), why)
				}
			}
		}
	}
	if found < 20 {
		t.Errorf("%d commands found in the pages: the pattern misses them", found)
	}
	for _, name := range []string{"pgproxy", "pgproxy-pcp"} {
		if checkCommand(dir, name, []string{"levitate"}, "") == "" {
			t.Errorf("%s levitate is taken for a command: the test cannot fail", name)
		}
	}
}

// checkCommand returns the reason why a documented command line is invalid, or "" if it is valid. It reads
// the help of the longest command that is a prefix of words. If that command has no subcommands, the remaining
// words count as arguments. Every option in rest must appear in the help.
func checkCommand(dir, program string, words []string, rest string) string {
	help := ""
	for n := min(2, len(words)); n > 0 && help == ""; n-- {
		out, err := exec.Command(filepath.Join(dir, program), append(words[:n:n], "--help")...).CombinedOutput()
		if err == nil && regexp.MustCompile(`(?m)^  `+program+` `+strings.Join(words[:n], " ")+`( |$)`).Match(out) {
			help = string(out)
			if _, below, ok := strings.Cut(help, "\nAvailable Commands:\n"); ok && n < len(words) && !strings.Contains(below, "\n  "+words[n]+" ") {
				return "no such command below " + words[n-1]
			}
		}
	}
	if help == "" {
		return "no such command"
	}
	for _, option := range regexp.MustCompile(` (--?[a-z][a-z-]*)`).FindAllStringSubmatch(rest, -1) {
		if !regexp.MustCompile(`[ ,]` + option[1] + `\b`).MatchString(help) {
			return "no option " + option[1]
		}
	}
	return ""
}

// TestDocumentedKeysExist checks that every `section.key` in the documentation is a configuration key.
func TestDocumentedKeysExist(t *testing.T) {
	found := 0
	for _, page := range pages(t) {
		for _, m := range regexp.MustCompile("`([a-z_]+(?:\\.[a-z_]+)+)[`:]").FindAllStringSubmatch(readFile(t, filepath.Join(root, page)), -1) {
			path := strings.Split(m[1], ".")
			section, ok := yamlField(reflect.TypeFor[configs.Config](), path[0])
			if !ok || strings.HasSuffix(m[1], ".conf") || m[1] == "monitor.password" {
				continue // not a key, but for example a file name or a Go identifier
			}
			found++
			for _, key := range path[1:] {
				if section, ok = yamlField(section, key); !ok {
					t.Errorf("%s: no key %s in the configuration", page, m[1])
					break
				}
			}
		}
	}
	if found < 10 {
		t.Errorf("%d keys found in the pages: the pattern misses them", found)
	}
}

func yamlField(t reflect.Type, name string) (reflect.Type, bool) {
	for t.Kind() == reflect.Slice || t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil, false
	}
	for f := range t.Fields() {
		tag, option, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		if tag == name {
			return f.Type, true
		}
		if option == "inline" {
			if inner, ok := yamlField(f.Type, name); ok {
				return inner, true
			}
		}
	}
	return nil, false
}

// TestDocumentedMetricsExist checks that the name of every documented metric occurs in the source code. The variables
// of the Ansible role have the same prefix.
func TestDocumentedMetricsExist(t *testing.T) {
	made, variables := sources(t), readFile(t, filepath.Join(root, "deploy/ansible/roles/pgproxy/defaults/main.yaml"))
	for _, page := range pages(t) {
		for _, m := range regexp.MustCompile(`\bpgproxy_([a-z_]+)`).FindAllStringSubmatch(readFile(t, filepath.Join(root, page)), -1) {
			if !regexp.MustCompile(`"(pgproxy_)?`+m[1]+`"`).MatchString(made) && !strings.Contains(variables, "\n"+m[0]+":") {
				t.Errorf("%s: nothing makes the metric %s", page, m[0])
			}
		}
	}
}

// TestDocumentedMessagesExist checks that every message in the tables of docs/messages.md occurs in the source
// code. It also checks that the page lists pgproxy's own client errors and every message passed to log.Error.
func TestDocumentedMessagesExist(t *testing.T) {
	page, made := readFile(t, root+"/docs/messages.md"), sources(t)
	found := 0
	for row := range strings.Lines(page) {
		cell, _, _ := strings.Cut(strings.TrimPrefix(row, "| "), " | ")
		if !strings.HasPrefix(row, "| `") {
			continue
		}
		for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
			found++
			for _, part := range regexp.MustCompile(`\.\.\.|: | within |, try again$`).Split(m[1], -1) { // the source may build a message from parts
				if part = strings.Trim(part, " ,;()"); !strings.Contains(made, part) {
					t.Errorf("docs/messages.md: %q: nothing says %q", m[1], part)
				}
			}
		}
	}
	if found < 40 {
		t.Errorf("%d messages found in docs/messages.md: the pattern misses them", found)
	}
	own := regexp.MustCompile(`"(pgproxy: [^"%\\]+)|\b(?:proxyError|closeConn)\([^"\n]*"([^"]+)"`).FindAllStringSubmatch(made, -1)
	if len(own) < 20 {
		t.Errorf("%d messages found in the source: the pattern misses them", len(own))
	}
	logged := regexp.MustCompile(`\b[lL]og\.Error\("([^"]+)"`).FindAllStringSubmatch(made, -1)
	if len(logged) < 10 {
		t.Errorf("%d errors of the log found in the source: the pattern misses them", len(logged))
	}
	for _, m := range logged {
		// One row, which ends in an ellipsis, covers all messages with each of these prefixes.
		text := regexp.MustCompile(`^(BUG:|virtual IP: cannot) .*`).ReplaceAllString(m[1], "$1 ...")
		if !strings.Contains(page, "`"+text+"`") {
			t.Errorf("docs/messages.md lacks %q", text)
		}
	}
	for _, m := range own {
		if text := strings.TrimSpace(m[1] + m[2]); !strings.Contains(page, text) {
			t.Errorf("docs/messages.md lacks %q", text)
		}
	}
}

// TestTroubleshootingQuotesStatus checks that the phrases by which docs/troubleshooting.md identifies a failure occur in
// the source code.
func TestTroubleshootingQuotesStatus(t *testing.T) {
	made := sources(t)
	cells := regexp.MustCompile("(?m)^\\| (`[^|]+`) \\|").FindAllStringSubmatch(readFile(t, root+"/docs/troubleshooting.md"), -1)
	if len(cells) < 15 {
		t.Errorf("found %d rows that begin with a phrase, want at least 15", len(cells))
	}
	for _, cell := range cells {
		for _, phrase := range regexp.MustCompile("`, `|`| \\.\\.\\. ").Split(cell[1], -1) {
			if !strings.Contains(made, phrase) {
				t.Errorf("the source code lacks %q, want it as docs/troubleshooting.md quotes it", phrase)
			}
		}
	}
}

// sources returns the concatenated Go source files of the product, without tests.
func sources(t *testing.T) string {
	t.Helper()
	var all strings.Builder
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "test" || d.Name() == "node_modules" || strings.HasPrefix(d.Name(), ".") && path != root):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		case d.Name() == "legacy_texts.go" || d.Name() == "phrases_earlier.go":
			return nil // these files hold the wording of earlier releases
		}
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // a concurrent test has removed its temporary file
		}
		all.Write(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all.String()
}

// TestDocumentedConfigurationLoads checks that the example configuration in docs/installation-by-hand.md parses without
// errors or warnings, both alone and combined with the documented fragments for a witness and for systemctl.
func TestDocumentedConfigurationLoads(t *testing.T) {
	doc, _, _ := strings.Cut(readFile(t, root+"/docs/installation-by-hand.md"), "\n## A pooler by hand\n") // see TestPoolerConfigurationLoads
	doc += readFile(t, root+"/docs/administration.md")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(doc, -1)
	if len(blocks) != 3 {
		t.Fatalf("%d yaml blocks in docs/installation-by-hand.md and docs/administration.md, want the three hosts, the witness and the commands of systemctl", len(blocks))
	}
	whole := blocks[0][1]
	parse := func(what, text string) {
		f := configs.Parse("docs/installation-by-hand.md", []byte(text))
		if len(f.Faults) > 0 || len(f.Warnings) > 0 {
			t.Errorf("%s: faults %v, warnings %v", what, f.Faults, f.Warnings)
		}
	}
	parse("three hosts", whole)
	members := regexp.MustCompile(`(?s)  members:\n(    - [^\n]*\n)+`)
	withWitness := members.ReplaceAllLiteralString(whole, strings.TrimPrefix(blocks[1][1], "watchdog:\n"))
	withWitness = regexp.MustCompile(`(?m)^  - \{name: h3.*\n`).ReplaceAllString(withWitness, "")
	parse("two hosts and a witness", withWitness)
	witness := regexp.MustCompile(`(?ms)^agent:.*?^watchdog:`).ReplaceAllString(withWitness, "watchdog:")
	witness = regexp.MustCompile(`(?ms)^vip:.*?^pcp:`).ReplaceAllString(witness, "pcp:")
	parse("the witness", strings.Replace(witness, "name: h1 ", "name: w ", 1))
	parse("systemctl", strings.Replace(whole, "agent:\n", blocks[2][1], 1))
}

// TestDocumentedFilesExist checks that every repository path in the documentation exists.
func TestDocumentedFilesExist(t *testing.T) {
	found := 0
	for _, page := range pages(t) {
		text := readFile(t, filepath.Join(root, page))
		for _, m := range regexp.MustCompile("`([a-z_]+(?:/[A-Za-z0-9_.*-]+)+)`").FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(filepath.Join(root, strings.Split(m[1], "/")[0])); err != nil || strings.HasPrefix(m[1], "bin/") || strings.HasSuffix(m[1], "/...") {
				continue // a path outside this repository, a build output or a Go package pattern
			}
			found++
			if files, err := filepath.Glob(filepath.Join(root, m[1])); err != nil || len(files) == 0 {
				t.Errorf("%s: there is no %s", page, m[1])
			}
		}
	}
	if found < 20 {
		t.Errorf("%d paths found in the pages: the pattern misses them", found)
	}
}
