package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// frozenFor limits the second phase of an overload run, in which the primary is frozen.
const frozenFor = 2 * time.Minute

// runOverload runs the given number of busy processes per CPU on every host while clients work. It fails if
// the overload causes a failover, or the loss of a lease, the virtual IP or a session. It then repeats the
// overload with the primary frozen, which must cause exactly one failover.
func runOverload(ctx context.Context, bin string, lasts time.Duration, busy int) error {
	programs := installation.In(bin)
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	in, err := installation.Start(starting, programs, rig.Options{Servers: 3})
	if err != nil {
		return err
	}
	for i, s := range []scenario.Scenario{
		scenario.BusyHosts(lasts, busy, false),
		scenario.BusyHosts(min(lasts, frozenFor), busy, true),
	} {
		fmt.Println(s.What)
		res, err := s.Execute(ctx, in.Cluster, i, func(format string, args ...any) { fmt.Printf("  "+format+"\n", args...) })
		fmt.Println(&res)
		if err != nil {
			if ctx.Err() == nil {
				fmt.Fprintln(os.Stderr, in.Report(ctx, reportLines))
			}
			return errors.Join(err, in.Close())
		}
	}
	return in.Close()
}
