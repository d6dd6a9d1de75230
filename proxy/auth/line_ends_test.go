package auth

import (
	"strings"
	"testing"
)

// TestPasswordListLineEnds checks that both password lists accept all line ends, and lines of blanks.
func TestPasswordListLineEnds(t *testing.T) {
	for _, end := range []string{"\r", "\r\n", "\n \t\n"} {
		p, err := ParsePassfile(strings.NewReader("# comment"+end+"*:*:*:a:x"+end+"*:*:*:b:y"+end), "pgpass")
		if err != nil || len(p.entries) != 2 || p.entries[0].credential.password != "x" {
			t.Errorf("ParsePassfile with %q = %+v, %v, want two entries", end, p, err)
		}
		u, err := ParseUserFile(strings.NewReader("; comment"+end+`"a" "x"`+end+`"b" "y"`+end), "users", true)
		if err != nil || len(u.users) != 2 {
			t.Errorf("ParseUserFile with %q = %+v, %v, want two users", end, u, err)
		}
	}
}
