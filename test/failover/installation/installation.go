// Package installation builds the pgproxy binaries and starts a test cluster (package rig) in a temporary
// directory. Tests and benchmarks both use it.
package installation

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// reportLines is the number of lines reported from each log if a cluster fails to start.
const reportLines = 40

// Programs holds the paths of the pgproxy and pgproxy-pcp binaries.
type Programs struct{ Proxy, PCP string }

// Build returns the paths of both binaries, which build.Program builds into dir if necessary.
func Build(ctx context.Context, dir string) (p Programs, err error) {
	if p.Proxy, err = build.Program(ctx, dir, "pgproxy", build.Options{}); err == nil {
		p.PCP, err = build.Program(ctx, dir, "pgproxy-pcp", build.Options{})
	}
	return p, err
}

// Installation is a test cluster together with its temporary directories.
type Installation struct {
	*rig.Cluster
	dir, data string
}

// Start starts a cluster and waits until it is ready. The caller must call Close. If o.Data is set, the
// members store their data in a subdirectory of it.
func Start(ctx context.Context, p Programs, o rig.Options) (*Installation, error) {
	in := &Installation{}
	var err error
	if in.dir, err = os.MkdirTemp("", "pgproxy-rig-"); err != nil { // the path must be short enough for Unix sockets
		return nil, fmt.Errorf("make directory: %w", err)
	}
	if o.Data != "" {
		if in.data, err = os.MkdirTemp(o.Data, "pgproxy-rig-"); err != nil {
			return nil, errors.Join(fmt.Errorf("make directory: %w", err), in.remove())
		}
	}
	o.Dir, o.Data, o.Binary, o.PCP = in.dir, in.data, p.Proxy, p.PCP
	if in.Cluster, err = rig.New(ctx, o); err != nil {
		return nil, errors.Join(err, in.remove())
	}
	if err := in.Cluster.Start(ctx); err != nil {
		if panicked := in.Panicked(); panicked != nil {
			err = errors.Join(err, late.Wrong(panicked))
		}
		report := in.Report(context.WithoutCancel(ctx), reportLines)
		return nil, errors.Join(fmt.Errorf("%w\n%s", err, report), in.Close())
	}
	return in, nil
}

// Close stops the cluster and removes its directories.
func (in *Installation) Close() error { return errors.Join(in.Cluster.Close(), in.remove()) }

func (in *Installation) remove() error {
	err := os.RemoveAll(in.dir)
	if in.data != "" {
		err = errors.Join(err, os.RemoveAll(in.data))
	}
	if err != nil {
		return fmt.Errorf("remove installation: %w", err)
	}
	return nil
}
