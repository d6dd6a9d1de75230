package vip

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/notify"
)

const (
	hookTimeout = 10 * time.Second
	hookRetry   = 5 * time.Second
)

// hooks runs the up and down commands of one virtual IP, one at a time. It runs a command whenever the wanted
// state differs from the state that the last command established.
type hooks struct {
	cfg     *Config
	timeout time.Duration // limit for one command
	log     *slog.Logger
	done    func(up bool) // called after a command succeeds, or at once if none is configured

	mu struct {
		sync.Mutex
		up bool
	}
	changed notify.Notifier // notified when mu.up changes
	// ended is closed when the goroutine that manages the address (keeper.run) has ended. mu.up does not
	// change after that.
	ended chan struct{}
}

func newHooks(cfg *Config, timeout time.Duration, log *slog.Logger, done func(up bool)) *hooks {
	return &hooks{cfg: cfg, timeout: timeout, log: log, done: done, ended: make(chan struct{})}
}

// want sets the state that the commands should establish. It does not block.
func (h *hooks) want(up bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.up == up {
		return
	}
	h.mu.up = up
	h.changed.Notify()
}

func (h *hooks) wanted() (bool, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.up, h.changed.Next()
}

// run runs the up or down command whenever the wanted state changes. It ignores the context, so that shutdown
// does not skip the final down command. It returns once h.ended is closed and the command for the last wanted
// state has been tried.
func (h *hooks) run(context.Context) {
	known, is := false, false // whether the last command succeeded, and the state that it set
	for {
		up, changed := h.wanted()
		var retry <-chan time.Time
		if !known || is != up {
			err := h.exec(up, changed)
			if known = err == nil; known {
				is = up
				h.done(up)
			}
			select {
			case <-changed: // the wanted state changed, which may have killed the command
				continue
			default:
			}
			if err != nil {
				h.log.Error("virtual IP: up or down command failed", "event", event(up), "error", err)
				retry = time.After(hookRetry)
			}
		}
		select {
		case <-changed:
		case <-retry:
		case <-h.ended:
			if now, _ := h.wanted(); now == up {
				return
			}
		}
	}
}

// exec runs the up or down command and waits for it. It kills the command's process group after h.timeout,
// or when changed is closed.
func (h *hooks) exec(up bool, changed <-chan struct{}) error {
	argv := h.cfg.Down
	if up {
		argv = h.cfg.Up
	}
	if len(argv) == 0 {
		return nil
	}
	p := h.cfg.prefix()
	command := run.Command{Args: argv, Timeout: h.timeout, Keep: run.Capabilities | run.Priority}
	command.Env = append(os.Environ(),
		"PGPROXY_VIP_EVENT="+event(up),
		"PGPROXY_VIP_ADDRESS="+p.Addr().String(),
		"PGPROXY_VIP_PREFIX="+strconv.Itoa(p.Bits()),
		"PGPROXY_VIP_INTERFACE="+h.cfg.Interface)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	}()
	if err := command.Run(ctx); err != nil {
		return fmt.Errorf("run %s: %w", argv[0], err)
	}
	return nil
}

func event(up bool) string {
	if up {
		return "up"
	}
	return "down"
}
