package pgconf

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestParseLine(t *testing.T) {
	for line, want := range map[string][2]string{
		"Port 5433 # comment\r\n":  {"port", "5433"},
		"\twork_mem=7MB#comment\n": {"work_mem", "7MB"},
		"include'a.conf'":          {"include", "a.conf"},
		"größe.x = ''":             {"größe.x", ""},
		`a = 'it''s \'#\\' # 'x'`:  {"a", `it's '#\`},
		`a = '\t\n\101\0611\8\q'`:  {"a", "\t\nA118q"},
		"a = 'caf\xe9'":            {"a", "caf\xe9"},
		"#port = 1":                {},
		"port5432":                 {},
		"port =":                   {},
		"a = 'open":                {},
		"a = b c":                  {},
	} {
		name, value := ParseLine(line)
		if got := [2]string{name, value}; got != want {
			t.Errorf("ParseLine(%q) = %q, want %q", line, got, want)
		}
		formatted := FormatLine("a", value)
		if _, got := ParseLine(formatted); got != value || strings.Count(formatted, "\n") != 1 {
			t.Errorf("FormatLine(%q) = %q, want one line with that value", value, formatted)
		}
	}
}

func TestBooleans(t *testing.T) {
	for want, values := range map[[2]bool][]string{
		{true, false}: {"ON", "t", "true", "y", "1"}, {false, true}: {"Off", "of", "f", "no", "0"}, {}: {"", "o", "local", "10"},
	} {
		for _, value := range values {
			if got := [2]bool{IsOn(value), IsOff(value)}; got != want {
				t.Errorf("IsOn and IsOff of %q = %v, want %v", value, got, want)
			}
		}
	}
}

// writeFiles returns a new directory with the given files. Its name has characters that are special in patterns.
func writeFiles(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "[main]")
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestRead(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		"postgresql.conf":  "a = main\nb = main\nINCLUDE_DIR 'd'\nc = main\ninclude 'twice'\ne = main\ninclude 'twice'\ninclude 'absent'\ninclude_dir 'absent'",
		"d/B.conf":         "a = upper\nb = upper\nc = upper\ninclude_if_exists '../other.txt'",
		"d/a.conf":         "b = lower",
		"d/.hidden.conf":   "hidden = on",
		"d/c.conf.old":     "old = on",
		"d/sub.conf/.conf": "nested = on",
		"other.txt":        "D = other\nf = other",
		"twice":            "e = twice",
		"auto":             "f = auto",
	})
	if err := os.Symlink("sub.conf", dir+"/d/link.conf"); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"a": "upper", "b": "lower", "c": "main", "d": "other", "e": "twice", "f": "auto"}
	if got, err := Read(dir+"/postgresql.conf", dir+"/absent", dir+"/auto"); err != nil || !maps.Equal(got, want) {
		t.Errorf("Read = %v, %v, want %v", got, err, want)
	}
}

func TestReadEnvironment(t *testing.T) {
	want := map[string]string{"Key": "an'b"}
	if got, err := ReadEnvironment(writeFiles(t, map[string]string{"environment": `Key = 'a\n''b'`}) + "/environment"); err != nil || !maps.Equal(got, want) {
		t.Errorf("ReadEnvironment = %q, %v, want %q", got, err, want)
	}
}

func TestIncludeErrors(t *testing.T) {
	files := map[string]string{
		"/loop": "include 'loop'", "/11": "", "/required": "include 'absent'", "/outer": "include_if_exists 'required'",
		"/optional": "include_if_exists 'absent'\ninclude_if_exists 'forbidden'",
	}
	for i := range 11 {
		files[fmt.Sprint("/", i)] = fmt.Sprintf("include '%d'", i+1)
	}
	source := Files{Read: func(path string) ([]byte, error) {
		if content, ok := files[path]; ok {
			return []byte(content), nil
		}
		return nil, map[string]error{"/absent": fs.ErrNotExist, "/forbidden": fs.ErrPermission}[path]
	}}
	for path, want := range map[string]string{
		"/loop": "in a loop", "/0": "more than 10 levels", "/1": "<nil>", "/required": "does not exist", "/outer": "does not exist", "/optional": "<nil>",
	} {
		if _, err := source.Settings(path); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("Settings(%s) = %v, want %s", path, err, want)
		}
	}
}
