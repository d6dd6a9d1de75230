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

// DefaultFile is the file in its data directory from which a server reads its delays, unless Environment names another.
// A rebuild and an upgrade copy the files at the top of the data directory, but not those in pg_stat_tmp.
const DefaultFile = "pg_stat_tmp/slow_disk"

// Pages is the number of pages that a slow checkpoint writes, or a slow replay reads. It is below a quarter of
// shared_buffers, so that a scan leaves the pages for the checkpoint.
const Pages = 1000

// These statements create a table of that many pages, make them dirty, and write that many pages of WAL.
var (
	CreatePages = fmt.Sprintf("CREATE TABLE IF NOT EXISTS hot WITH (fillfactor = 10) AS SELECT n, ''::char(500) FROM generate_series(1, %d) n", Pages)
	DirtyPages  = "UPDATE hot SET n = n + 1"
	WriteWAL    = fmt.Sprintf("SELECT count(pg_logical_emit_message(true, '', repeat('x', 970))) FROM generate_series(1, 8 * %d)", Pages)
)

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

// StartDelays returns another content of that file: the delay of pg_ctl start, and that of the first WAL page that a server replays.
func StartDelays(launch, recovery time.Duration) string {
	return fmt.Sprintln(0, 0, launch.Microseconds(), recovery.Microseconds())
}
