package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// watchRoles returns a function that fails if, since the call of watchRoles, a failover has begun, a virtual IP has been
// on another host, or a member has exited.
func (r *Run) watchRoles() (unmoved func(context.Context) error, err error) {
	since := time.Now()
	var checks []func() error
	for _, h := range r.Hosts {
		holds, err := h.Holds()
		log, statErr := os.Stat(h.MemberLog)
		if err := errors.Join(err, statErr); err != nil {
			return nil, err
		}
		pids := h.MemberProcesses()
		checks = append(checks, func() error {
			if !slices.ContainsFunc(h.MemberProcesses(), func(pid int) bool { return slices.Contains(pids, pid) }) {
				return fmt.Errorf("the pgproxy of %s has exited", h.Name)
			}
			if holds {
				return nil
			}
			return quietLog(h, log.Size(), "virtual IP acquired")
		})
	}
	return func(ctx context.Context) error {
		n, err := failovers(ctx, r.Holder, since)
		if n > 0 {
			err = fmt.Errorf("%d failovers have begun, want none", n)
		}
		for _, check := range checks {
			err = errors.Join(err, check())
		}
		return err
	}, nil
}
