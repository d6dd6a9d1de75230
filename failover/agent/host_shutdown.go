package agent

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// ExpectShutdown tells the agent that systemd is shutting down the host. agent.stop_command may then block, and the
// agent does not bring a stopped server back as a standby.
func (a *Agent) ExpectShutdown() { a.server.ExpectShutdown() }

// StopServer requests a fast shutdown, and waits for it while it advances. Call it only after Run has
// returned. The next agent then starts the server as it does after a reboot.
func (a *Agent) StopServer(ctx context.Context) error {
	return a.server.StopFast(ctx, a.cfg.StopTimeout)
}

// staysDown reports whether the server is stopped, and would only become a standby for the last seconds of its host.
// During an operation, the cluster may still need the server.
func (l *loop) staysDown() bool {
	v := &l.view
	return l.a.server.ExpectsShutdown() && v.Server.State == cluster.ServerStopped &&
		v.State.Operation == nil && v.State.Primary != "" && v.State.Primary != v.Backend
}
