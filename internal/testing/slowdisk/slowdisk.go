// Package slowdisk imitates the slow disk of a busy PostgreSQL server, with a preloaded library that sleeps.
package slowdisk

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

//go:embed testdata/slow_disk.c
var source string

// Compile writes the library to the given path.
func Compile(library string) error {
	gcc := exec.Command("gcc", "-O", "-shared", "-fPIC", "-o", library, "-x", "c", "-")
	gcc.Stdin = strings.NewReader(source)
	if out, err := gcc.CombinedOutput(); err != nil {
		return fmt.Errorf("compile %s: %w: %s", library, err, out)
	}
	return os.Chmod(library, 0o755)
}

// Environment returns the variables with which a server loads the library, and reads its delays from file.
func Environment(library, file string) []string {
	return []string{"LD_PRELOAD=" + library, "SLOW_DISK_FILE=" + file}
}

// Delays returns the content of that file: the delay for each table page that is written, and for each WAL page that is replayed.
func Delays(write, replay time.Duration) string {
	return fmt.Sprintln(write.Microseconds(), replay.Microseconds())
}
