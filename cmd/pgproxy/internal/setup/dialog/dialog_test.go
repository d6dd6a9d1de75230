package dialog

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// terminalWith returns a terminal on which the text has been typed.
func terminalWith(t *testing.T, typed string) *os.File {
	t.Helper()
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	must(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN)
	must(err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	t.Cleanup(func() { terminal.Close(); keyboard.Close() })
	_, err = keyboard.WriteString(typed)
	must(err)
	return terminal
}

func TestDialogRunsOnlyWithConsent(t *testing.T) {
	for name, tc := range map[string]struct {
		dialog      Dialog
		runs, fails bool
	}{
		"--yes":           {Dialog{Yes: true}, true, false},
		"--yes --dry-run": {Dialog{Yes: true, DryRun: true}, false, false},
		"no terminal":     {Dialog{Stdin: strings.NewReader("y\n")}, false, true},
		"y":               {Dialog{Stdin: terminalWith(t, "y\n")}, true, false},
		"only Enter":      {Dialog{Stdin: terminalWith(t, "\n")}, false, true},
	} {
		var out strings.Builder
		ran := false
		tc.dialog.Stdout = &out
		err := tc.dialog.Run(t.Context(), Plan{Steps: []Step{{Title: "Work", Do: func(context.Context) error { ran = true; return nil }}}})
		if ran != tc.runs || (err != nil) != tc.fails || !strings.Contains(out.String(), "1. Work") || strings.Contains(out.String(), "[1/1] Work") != ran {
			t.Errorf("%s: ran %v, error %v, output %q", name, ran, err, out.String())
		}
	}
}
