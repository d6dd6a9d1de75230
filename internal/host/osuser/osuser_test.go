package osuser

import (
	"os"
	"path/filepath"
	"testing"
)

// TestName checks that Name uses getent for a user that is not in /etc/passwd.
func TestName(t *testing.T) {
	dir := t.TempDir()
	const script = "#!/bin/sh\n[ \"$1 $2\" = \"passwd 4000054321\" ] && echo 'anna@example.com:*:4000054321:100:Anna:/home/anna:/bin/sh'\n"
	if err := os.WriteFile(filepath.Join(dir, "getent"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for uid, want := range map[uint32]string{0: "root", 4000054321: "anna@example.com", 4000054322: ""} {
		if got := Name(uid); got != want {
			t.Errorf("%d is %q, want %q", uid, got, want)
		}
	}
}
