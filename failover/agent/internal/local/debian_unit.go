package local

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// unitStopTimeout limits the wait for Debian's unit to finish stopping.
const unitStopTimeout = 5 * time.Second

// AwaitUnitStopped waits until Debian's unit postgresql@VERSION-NAME is inactive. It precedes each start of a server.
//
// A server runs in that unit until the agent first restarts it. When it exits, systemd runs the unit's ExecStop, which
// stops any server that it finds in the data directory, including one that has just been started.
func (s *Server) AwaitUnitStopped(ctx context.Context) {
	if !isDebianCluster(s.ConfigFile()) {
		return
	}
	dir := filepath.Dir(s.ConfigFile())
	unit := "postgresql@" + filepath.Base(filepath.Dir(dir)) + "-" + filepath.Base(dir) + ".service"
	bounded, cancel := context.WithTimeout(ctx, unitStopTimeout)
	defer cancel()
	err := sleep.Until(bounded, func() (bool, error) {
		// systemd keeps this link until the unit is inactive. systemctl would need D-Bus, which a host may lack.
		_, err := os.Lstat("/run/systemd/units/invocation:" + unit)
		return err != nil, nil
	})
	if err != nil && ctx.Err() == nil {
		s.log.Warn("the systemd unit of the stopped server is still active, and may stop the next server", "unit", unit)
	}
}
