package host

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/pcp"
)

// ServiceTimeout limits the wait for a service that has just been started.
const ServiceTimeout = 90 * time.Second

// LocalMember returns a client for the member on this host. The caller closes it.
func LocalMember() (*pcp.Client, error) {
	if target, err := os.Readlink(OperatorSocket); err == nil { // The service's user owns the directory.
		return nil, fmt.Errorf("%s is a link to %s; remove it, and restart pgproxy", OperatorSocket, target)
	}
	return pcp.NewClient(pcp.Target{Socket: OperatorSocket})
}

// StartService returns the step that enables and starts pgproxy.service, and waits until ready returns nil.
func StartService(ready func(ctx context.Context, local *pcp.Client) error) dialog.Step {
	return dialog.Step{Title: "Start the service pgproxy, now and at every boot", Reached: serviceRuns, Do: func(ctx context.Context) error {
		// The unit has no start timeout, so systemctl itself could wait forever.
		if _, err := Systemctl(ctx, "enable", "--now", "--no-block", "pgproxy.service"); err != nil {
			return err
		}
		local, err := LocalMember()
		if err != nil {
			return err
		}
		defer local.Close()
		if err := dialog.Await(ctx, ServiceTimeout, func(ctx context.Context) error { return ready(ctx, local) }); err != nil {
			return fmt.Errorf("pgproxy is %w; see journalctl -u pgproxy", err)
		}
		return nil
	}}
}

// serviceRuns reports whether pgproxy.service is enabled and has been started.
func serviceRuns(ctx context.Context) bool {
	return unitProperty(ctx, "pgproxy.service", "UnitFileState") == "enabled" && unitProperty(ctx, "pgproxy.service", "ActiveState") == "active"
}
