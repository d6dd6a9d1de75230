package installation

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
)

// Main calls run with a context that SIGINT and SIGTERM cancel. If run returns an error, Main prints it and
// exits with status 1.
func Main(name string, run func(context.Context) error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, name+":", err)
		os.Exit(1)
	}
}

// In returns the paths of the binaries in dir, which must already be built.
func In(dir string) Programs {
	return Programs{Proxy: filepath.Join(dir, "pgproxy"), PCP: filepath.Join(dir, "pgproxy-pcp")}
}
