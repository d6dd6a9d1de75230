package redact

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServerLine(t *testing.T) {
	const at = "2027-01-09 03:12:11.641 UTC "
	for line, want := range map[string]string{
		"[7] LOG:  starting PostgreSQL 15.14 (Debian 15.14-0) on x86_64":                      "LOG:  starting PostgreSQL 15.14",
		"[7] LOG:  00000: received promote request":                                           "LOG:  received promote request",
		"[7] LOG:  selected new timeline ID: 12":                                              "LOG:  selected new timeline ID: 12",
		"[7] LOG:  database system was interrupted; last known up at 2027-01-09 03:00:00 UTC": "LOG:  database system was interrupted; last known up at 2027-01-09 03:00:00 UTC",
		"[7] LOG:  last completed transaction was at log time 2027-01-09 03:00:00.123456+00":  "LOG:  last completed transaction was at log time 2027-01-09 03:00:00.123456+00",
		"[7] LOG:  server process (PID 81) was terminated by signal 9: Killed":                "LOG:  server process (PID 81) was terminated by signal 9",
		"[7] LOG:  client backend (PID 81) was terminated by signal 11: Segmentation fault":   "LOG:  client backend (PID 81) was terminated by signal 11",
		`[7] LOG:  background worker "secret" (PID 81) exited with exit code 2`:               "LOG:  background worker (PID 81) exited with exit code 2",
		`[7] PANIC:  could not write to file "secret": No space left on device`:               "PANIC:  (hidden; No space left on device)",
		"[7] secret@secret LOG:  received promote request secret":                             "LOG:  received promote request",
		"[7] DETAIL:  Failed process was running: SELECT 'secret'":                            "",
		"[7] LOG:  execute s1: SELECT 'LOG:  selected new timeline ID: 4711'":                 "",
		"[7] STATEMENT:  selected new timeline ID: 4711":                                      "",
		`[7] FATAL:  password authentication failed for user "secret"`:                        "",
	} {
		if want != "" {
			want = at + want + "\n"
		}
		if got := harmlessServerLine(at + line + "\n"); got != want {
			t.Errorf("harmlessServerLine(%q) = %q, want %q", line, got, want)
		}
	}
	if got := harmlessServerLine("\tLOG:  selected new timeline ID: 4711\n"); got != "" {
		t.Errorf("the second line of a statement yields %q, want nothing", got)
	}
}

// TestServerLog has a message across the border of two blocks, and a statement that is longer than a block.
func TestServerLog(t *testing.T) {
	message := func(n int) string {
		return fmt.Sprintf("2027-01-09 03:12:0%d UTC LOG:  selected new timeline ID: %[1]d\n", n)
	}
	statement := func(size int) string { return "LOG:  statement: " + strings.Repeat("x", size-18) + "\n" }
	var files []string
	for _, content := range []string{message(2) + statement(3*logBlock) + message(3) + statement(logBlock-10), message(1)} {
		files = append(files, filepath.Join(t.TempDir(), "log"))
		if err := os.WriteFile(files[len(files)-1], []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const cut = "(the list is cut off; the server log has the earlier lines)\n"
	for n, want := range map[int]string{9: message(1) + message(2) + message(3), 2: cut + message(2) + message(3)} {
		if got := ServerLog(t.Context(), files, n); got != want {
			t.Errorf("the last %d lines are\n%swant\n%s", n, got, want)
		}
	}
	late, cancel := context.WithCancel(t.Context())
	cancel()
	if got := ServerLog(late, files, 9); got != cut {
		t.Errorf("without time, the result is %q, want %q", got, cut)
	}
}
