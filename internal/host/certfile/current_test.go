package certfile

import (
	"os"
	"path/filepath"
	"testing"
)

// TestCurrent checks that files are reloaded when their content or paths change, and that the old value is
// kept while they are unreadable.
func TestCurrent(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	var c Current[string]
	loads := 0
	expect := func(path, want string, wantLoads int) {
		t.Helper()
		got, err := c.Get(func() (string, error) {
			loads++
			text, err := os.ReadFile(path)
			if string(text) == "half" {
				err = os.ErrInvalid
			}
			return string(text), err
		}, path)
		if got != want || (err != nil) != (want == "") || loads != wantLoads {
			t.Errorf("%q, %v after %d loads; want %q after %d", got, err, loads, want, wantLoads)
		}
	}
	path := filepath.Join(dir, "one")
	expect(path, "", 1)
	write("one", "first")
	expect(path, "first", 2)
	expect(path, "first", 2)
	write("one", "half")
	expect(path, "first", 3)
	expect(path, "first", 3)
	write("one", "second")
	expect(path, "second", 4)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	expect(path, "second", 5) // load is called once, so it can report the missing file
	expect(path, "second", 5)
	expect(write("two", "other"), "other", 6)
}
