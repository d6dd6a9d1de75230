package setuptest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Must ends the test if one of the errors is not nil.
func Must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// WantError checks that err contains the text, or is nil if the text is empty.
func WantError(t *testing.T, name string, err error, text string) {
	t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got the error %v, want %q", name, err, text)
	}
}

// PublicTempDir returns a temporary directory of root that every user can enter.
func PublicTempDir(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Fatal("the test needs root")
	}
	dir := t.TempDir()
	Must(t, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755))
	return dir
}

// WriteTree creates files below root, with their directories. The map has the content of each file.
func WriteTree(root string, files map[string]string) (err error) {
	for name, text := range files {
		path := filepath.Join(root, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
	}
	return err
}

// A Transcript records each line of a dialog with the second in which it was printed.
type Transcript struct {
	Began time.Time
	Text  string
}

// Write records one line.
func (l *Transcript) Write(p []byte) (int, error) {
	l.Text += fmt.Sprintf("%ds %s; ", time.Since(l.Began)/time.Second, strings.TrimSpace(string(p)))
	return len(p), nil
}
