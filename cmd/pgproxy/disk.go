package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/network/unixsocket"
)

// diskCommand implements pgproxy disk, the service that performs the DRBD and mount operations that need root
// on behalf of this host's pgproxy.
type diskCommand struct {
	ConfigFile string
}

func newDiskCommand() *cobra.Command {
	var c diskCommand
	cmd := &cobra.Command{
		Use:   "disk",
		Short: "Run the root service that promotes and mounts the DRBD disk",
		Long: `Run the service that promotes, mounts, unmounts and demotes the DRBD disk in agent.storage. It
acts on request of the pgproxy on this host, which does not have the necessary privileges
itself. When the host shuts down, it also disconnects a disk that the other host owns.

Run it as root, in addition to "pgproxy run", on both hosts of a DRBD disk. The systemd unit
pgproxy-disk does this. The service refuses to start if a user other than root can modify the
configuration file, or if the DRBD settings could lose commits.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withLogQueue(cmd.ErrOrStderr(), func(queue *logqueue.Queue) error { return c.Run(cmd.Context(), queue) })
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", "", "path of the configuration file")
	return cmd
}

// Run serves requests until ctx is canceled. It refuses to start if the DRBD configuration could lose
// commits.
func (c *diskCommand) Run(ctx context.Context, queue *logqueue.Queue) error {
	if c.ConfigFile != "" {
		if err := onlyRootWrites(c.ConfigFile); err != nil {
			return err
		}
	}
	f, err := readConfig(c.ConfigFile)
	switch {
	case err != nil:
		return err
	case len(f.Faults) > 0:
		return f.Faults
	case f.Config.Agent == nil || f.Config.Agent.Storage == nil:
		return errors.New("agent.storage is not set: pgproxy disk is only needed on a host with a DRBD disk")
	}
	storage := *f.Config.Agent.Storage
	mountPoint, err := safeMountPoint(storage.Mount)
	if err != nil {
		return err
	}
	// Check only DRBD's configuration files, not the options that are active in the kernel. Unsafe options
	// there must not prevent the start, because only a running Service can report them to the cluster.
	if lacks := storage.LacksInFiles(ctx, drbd.Execute); len(lacks) > 0 {
		return fmt.Errorf("the DRBD configuration is not safe:\n  %s", strings.Join(lacks, "\n  "))
	}
	// The shared log settings do not apply. Their copy belongs to pgproxy's user, who must neither feed input to this
	// process nor silence its record of what it does as root.
	log, _ := member.NewLogger(f.Config.Log, queue)
	in, err := unixsocket.Listen(ctx, drbd.Socket, 0o600)
	if err != nil {
		return err
	}
	run := checkBeforeMount(drbd.Execute, storage.Mount, mountPoint)
	storage.Mount = mountPoint // the kernel lists mounts by their resolved paths
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return giveSocket(ctx, drbd.Socket, f.Config.DataDir, log) })
	g.Go(func() error { return drbd.NewService(storage, run, log).Run(ctx, in) })
	return g.Wait()
}

// giveSocket gives the socket to the owner of dataDir, which is the user that pgproxy runs as. systemd creates that
// directory as root when pgproxy first starts, and then changes its owner, so giveSocket waits for another owner.
func giveSocket(ctx context.Context, socket, dataDir string, log *slog.Logger) error {
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for first := true; ; first = false {
		var dir syscall.Stat_t
		switch err := syscall.Stat(dataDir, &dir); {
		case errors.Is(err, fs.ErrNotExist):
			if first {
				log.Info("waiting for pgproxy to create its data_dir", "path", dataDir)
			}
		case err != nil:
			return fmt.Errorf("find the owner of data_dir %s: %w", dataDir, err)
		case dir.Uid != 0:
			if err := os.Lchown(socket, int(dir.Uid), -1); err != nil {
				return fmt.Errorf("change the socket's owner to the owner of data_dir: %w", err)
			}
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
