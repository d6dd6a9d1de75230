package agent

import (
	"context"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// PostgreSQL runs recovery_end_command in the middle of a promotion. It waits for the command, and shuts down if the
// command is not found or is killed. The agent therefore wraps the command for the time of a promotion.

const endCommand = "recovery_end_command"

// endCommandGuard follows the command, which runs in the background. It waits for up to 10 s, and always succeeds.
const endCommandGuard = ` & n=0; while kill -0 $! 2>/dev/null; do if [ $((n += 1)) -gt 100 ]; then ` +
	`echo "the promotion waits no longer for recovery_end_command" >&2; exit 0; fi; sleep 0.1; done; ` +
	`wait $! || echo "the promotion ignores exit status $? of recovery_end_command" >&2`

// guardEndCommand keeps the running standby's recovery_end_command from preventing its promotion.
func (a *Agent) guardEndCommand(ctx context.Context) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	// The files count, because the promotion reloads them.
	settings, err := a.server.FileSettings()
	command := settings[endCommand]
	if err != nil || command == "" {
		return err
	}
	if !strings.HasSuffix(command, endCommandGuard) {
		command = "sh -c " + shellquote.Word(command) + endCommandGuard
	}
	guarded := autoconf.Set(endCommand, command)
	if err := a.endCommand.Set(ctx, guarded); err != nil {
		return err
	}
	return a.server.AutoConf.Await(ctx, guarded)
}

// unguardEndCommand puts the operator's recovery_end_command back, unless a failover or switchover is in progress.
func (a *Agent) unguardEndCommand(ctx context.Context) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	if a.deps.State().Operation != nil {
		return nil
	}
	return a.endCommand.Undo(ctx)
}
