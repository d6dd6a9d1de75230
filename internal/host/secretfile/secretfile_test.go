package secretfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func writeSecret(t *testing.T, content string, mode os.FileMode) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(content), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil { // WriteFile applies the umask to the mode
		t.Fatal(err)
	}
	return path
}

func TestRead(t *testing.T) {
	tests := []struct {
		name    string
		content string
		want    string
		err     string // expected error, with FILE in place of the path
	}{
		{name: "newline", content: "s3cret\n", want: "s3cret"},
		{name: "no newline", content: "s3cret", want: "s3cret"},
		{name: "crlf", content: "s3cret\r\n", want: "s3cret"},
		{name: "spaces stay", content: " s3 cret \n", want: " s3 cret "},
		{name: "Latin-1 after a mark", content: "\ufeffgr\xf6\xdfe\n", want: "gr\xf6\xdfe"},
		{name: "UTF-16", content: "\xff\xfea\x00\xf6\x00\r\x00\n\x00", want: "aö"},
		{name: "UTF-16 without a mark", content: "a\x00b\x00", err: "secret file FILE: found a NUL byte: save the file as text in UTF-8"},
		{name: "empty", content: "", err: "secret file FILE is empty"},
		{name: "only a newline", content: "\n", err: "secret file FILE is empty"},
		{name: "two lines", content: "a\nb\n", err: "secret file FILE has more than one line"},
		{name: "empty lines at the end", content: "a\n\r\n\n", want: "a"},
		{name: "too long", content: strings.Repeat("x", maxSecret+1), err: "secret file FILE is longer than 65536 bytes"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path := writeSecret(t, tt.content, 0o600)
			got, err := Read(path)
			if got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
			message := ""
			if err != nil {
				message = strings.ReplaceAll(err.Error(), path, "FILE")
			}
			if message != tt.err {
				t.Errorf("got error %q, want %q", message, tt.err)
			}
		})
	}
}

func TestReadKeys(t *testing.T) {
	for content, want := range map[string]string{
		"new\n":         "new",
		"new\nold\n":    "new|old",
		"new\r\nold":    "new|old",
		"":              "error",
		"\nold\n":       "error",
		"new\n\n":       "new",
		"new\nold\nx\n": "error",
	} {
		keys, err := ReadKeys(writeSecret(t, content, 0o600))
		got := strings.Join(keys, "|")
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%q: got %s (%v), want %s", content, got, err, want)
		}
	}
}

func TestSpellingsOfKeys(t *testing.T) {
	expand := strings.NewReplacer("K", strings.Repeat("k", 43)+"=", "S", strings.Repeat("s", 43)+"=").Replace
	inUTF16 := "\xff\xfe" + strings.Join(strings.Split(expand("K \r\n"), ""), "\x00") + "\x00"
	for content, want := range map[string]string{
		"K\n":          "K",
		"K \n":         "K|K ",
		"K\n \n\n":     "K",
		"\tK\u00a0":    "K|\tK\u00a0",
		"\ufeffK\r\n":  "K|\ufeffK",
		inUTF16:        "K",
		"K \nS \n":     "K|S|K |S ",
		"pass phrase ": "pass phrase ",
		// Release 1.5.0 accepts these files, and its members use the first line as it stands.
		"S\nK \n":           "S|K |K",
		"K \nS\n":           "K |S|K",
		"\ufeffK\nS\n":      "\ufeffK|S|K",
		"phrase \nS\n":      "phrase |S",
		"\xff\xfe\x00\nS\n": "\xff\xfe\x00|S",
	} {
		keys, err := ParseKeys(strings.NewReader(expand(content)), "f")
		if got := strings.Join(keys, "|"); got != expand(want) || err != nil {
			t.Errorf("ParseKeys(%q) = %q, %v; want %q", content, got, err, want)
		}
	}
	if key, err := ReadKey(writeSecret(t, expand("K \n"), 0o600)); key != expand("K") || err != nil {
		t.Errorf("ReadKey with a trailing space = %q, %v; want the key without it", key, err)
	}
	if _, err := ReadKey(writeSecret(t, expand("K\nS\n"), 0o600)); err == nil {
		t.Error("ReadKey accepts two keys, want an error")
	}
}

// fileInfo is a fake os.FileInfo, because only root can create real files with an arbitrary owner.
type fileInfo struct {
	mode os.FileMode
	uid  uint32
}

func (f fileInfo) Name() string       { return "secret" }
func (f fileInfo) Size() int64        { return 1 }
func (f fileInfo) Mode() os.FileMode  { return f.mode }
func (f fileInfo) ModTime() time.Time { return time.Time{} }
func (f fileInfo) IsDir() bool        { return f.mode.IsDir() }
func (f fileInfo) Sys() any           { return &syscall.Stat_t{Uid: f.uid} }

func TestMode(t *testing.T) {
	tests := []struct {
		mode os.FileMode
		uid  uint32
		err  string
	}{
		{mode: 0o600, uid: 0},
		{mode: 0o400, uid: 0},
		{mode: 0o640, uid: 0},
		{mode: 0o440, uid: 0},
		{mode: 0o660, uid: 0, err: "has mode 0660; it must be 0640 or less"},
		{mode: 0o644, uid: 0, err: "has mode 0644; it must be 0640 or less"},
		{mode: 0o602, uid: 0, err: "has mode 0602; it must be 0640 or less"},
		{mode: 0o600, uid: 1000},
		{mode: 0o400, uid: 1000},
		{mode: 0o640, uid: 1000, err: "has mode 0640; it must be 0600 or less, or 0640 and owned by root"},
		{mode: 0o604, uid: 1000, err: "has mode 0604; it must be 0600 or less, or 0640 and owned by root"},
		{mode: 0o600 | os.ModeSocket, uid: 0, err: "is not a regular file (Srw-------)"},
	}
	for _, tt := range tests {
		message := ""
		if err := checkMode(fileInfo{tt.mode, tt.uid}); err != nil {
			message = err.Error()
		}
		if message != tt.err {
			t.Errorf("mode %04o, owner %d: got %q, want %q", tt.mode, tt.uid, message, tt.err)
		}
	}
}

func TestReadRefuses(t *testing.T) {
	dir := t.TempDir()
	if _, err := Read(filepath.Join(dir, "none")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("missing: got %v, want one that is os.ErrNotExist", err)
	}
	if _, err := Read(dir); err == nil || !strings.Contains(err.Error(), "is not a regular file") {
		t.Errorf("directory: got %v", err)
	}
	pipe := filepath.Join(dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(pipe); err == nil || !strings.Contains(err.Error(), "is not a regular file") {
		t.Errorf("pipe: got %v", err)
	}
	open := writeSecret(t, "s3cret\n", 0o644)
	if _, err := Read(open); err == nil || !strings.Contains(err.Error(), open+" has mode 0644") {
		t.Errorf("readable by others: got %v, want one with path and mode", err)
	}
}
