package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// setGoodValues changes a key and a setting in the shared configuration. Later rounds run with both.
func setGoodValues(t target) injection {
	workMem := fmt.Sprintf("%dMB", 5+t.random.IntN(20))
	set := []string{"config", "set", "postgresql.work_mem=" + workMem, fmt.Sprint("pool.size=", 20+t.random.IntN(20))}
	return injection{
		what: "an operator changes the shared configuration", part: "operator",
		begin: func(ctx context.Context) error {
			return errors.Join(t.operator.requireAgents(ctx), t.operator.run(ctx, t.host, set...))
		},
		afterwards: func(ctx context.Context) error {
			return each(t.Servers(), func(h *rig.Host) error {
				got, err := h.Query(ctx, "SHOW work_mem")
				if err == nil && got != workMem {
					err = fmt.Errorf("work_mem is %s on %s, want %s", got, h.Name, workMem)
				}
				return err
			})
		},
	}
}

// setFatalValues sets a value that prevents logins, which pgproxy must refuse, and one that prevents a start, which it
// can notice only when the server of t.host starts again. No host has a certificate.
func setFatalValues(t target) injection {
	o := t.operator
	return injection{
		what: "an operator shares fatal settings, and the server of " + t.host.Name + " is killed", part: "server of " + t.host.Name, mayReplace: t.host.Name,
		begin: func(ctx context.Context) error {
			if err := o.requireAgents(ctx); err != nil {
				return err
			}
			if err := o.run(ctx, t.other, "config", "set", "postgresql.session_preload_libraries=nosuch"); !strings.Contains(fmt.Sprint(err), "nothing was changed") {
				return errors.Join(errors.New("config set has not refused a value that prevents logins"), err)
			}
			return errors.Join(o.run(ctx, t.other, "config", "set", "postgresql.ssl=on"), t.host.KillServer())
		},
		operate: func(ctx context.Context) error {
			err := await.Poll(ctx, "status reports the undone setting", func(ctx context.Context) error {
				if status := statusOf(ctx, t.other); !strings.Contains(status, "does not start with the shared value of ssl") {
					return errors.New(status)
				}
				return nil
			}, await.Limit(waitTimeout))
			return errors.Join(err, o.run(ctx, t.other, "config", "unset", "postgresql.ssl"))
		},
	}
}
