package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy"
)

// This file finds the standbys that work, but serve reads badly or not at all.

// lagReportedAfter is how long a standby must stay beyond balance.max_lag to be reported.
const lagReportedAfter = 2 * time.Minute

// watchLag keeps s.lagging up to date until ctx ends. A witness need not know balance.max_lag, so it finds nothing.
func (s *stack) watchLag(ctx context.Context) error {
	if !s.cfg.Witness() {
		s.lagging.watch(ctx, lagReportedAfter, func() []string { return beyond(s.running.Load().Balance.MaxLag, s.monitor.Observations()) })
	}
	return nil
}

// beyond returns the standbys whose lag exceeds maxLag. A maxLag of 0 means no limit.
func beyond(maxLag time.Duration, observations map[string]cluster.Observation) (names []string) {
	for name, o := range observations {
		if maxLag > 0 && o.LagSeconds > maxLag.Seconds() {
			names = append(names, name)
		}
	}
	return names
}

// lacksFeedbackSQL returns a row on a standby that should send feedback and does not. A delayed standby should not,
// because it would hold back vacuum for the whole delay.
const lacksFeedbackSQL = `SELECT 1 WHERE pg_catalog.pg_is_in_recovery()
	AND pg_catalog.current_setting('hot_standby_feedback') = 'off' AND pg_catalog.current_setting('recovery_min_apply_delay') = '0'`

// feedbackWarnings reports that reads are balanced to b, although it is a standby without hot_standby_feedback.
func feedbackWarnings(ctx context.Context, cfg *configs.Config, b proxy.BackendConfig, conn *pgconn.PgConn) []string {
	balances := !cfg.Witness() && cfg.Balance.Mode != lb.ModeOff && cfg.Balance.Consistency != lb.ConsistencyPrimary
	redirected := slices.ContainsFunc(cfg.Balance.Redirects, func(r lb.Redirect) bool { return r.To == b.Name })
	if chosen := b.Weight > 0 || redirected; !balances || !chosen {
		return nil
	}
	results, err := conn.Exec(ctx, lacksFeedbackSQL).ReadAll()
	if err != nil {
		return []string{fmt.Sprintf("%s: cannot check hot_standby_feedback: %s", b.Name, reasonOf(err))}
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return nil
	}
	remedy := "turn it on in that server's configuration, and reload the server"
	if b.Agent != "" && cfg.Failover.Mode == failover.ModeManaged {
		remedy = "run pgproxy config set postgresql.hot_standby_feedback=on"
	}
	return []string{fmt.Sprintf("%s: reads are balanced to this standby, but hot_standby_feedback is off, so VACUUM on the primary can cancel long reads; %s", b.Name, remedy)}
}

// onlyStandbysWarnings reports that no read can run, because each must ask a primary, and all backends are standbys.
func onlyStandbysWarnings(cfg *configs.Config, found []cluster.Observation) []string {
	asksPrimary := cfg.Balance.Consistency == lb.ConsistencyCluster && (cfg.Balance.ConsistencySet || !cfg.FollowsPatroni())
	mayHavePrimary := slices.ContainsFunc(found, func(o cluster.Observation) bool { return o.Role != cluster.RoleStandby })
	if !asksPrimary || mayHavePrimary || len(found) == 0 || cfg.Witness() {
		return nil
	}
	return []string{"all backends are standbys, so reads wait for a primary, and fail after hold.timeout; if that is their usual state, add the primary to backends, or set balance.consistency: user"}
}
