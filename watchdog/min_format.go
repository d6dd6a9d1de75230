package watchdog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// A cluster serves only at cluster.MinFormat or above. A new leader raises a lower level without waiting for absent
// members, and a member of a release before 1.5.0 stops at that entry. So that a rolling upgrade cannot stop the majority,
// a member whose level is still lower does not run next to a member of an earlier release.

// ErrEarlierRelease means that another member's release rules out a rolling upgrade.
var ErrEarlierRelease = errors.New("an earlier release of pgproxy")

// raiseToMinFormat returns the command that raises a lower format level to cluster.MinFormat.
func raiseToMinFormat() cluster.Command {
	return cluster.Command{Kind: cluster.KindFormat, At: time.Now(), Format: cluster.MinFormat}
}

// reachMinFormat raises the format level if it is too low, and reports whether the leadership can continue.
func (l *leadership) reachMinFormat(ctx context.Context) bool {
	w := l.w
	for w.State().Format < cluster.MinFormat {
		w.links.endPauses() // A member of an earlier release may have started since its port last refused.
		upgraded, ok := w.checkReleases(ctx)
		if !ok || ctx.Err() != nil {
			return false
		}
		if err := l.raiseFormat(ctx, upgraded); err != nil {
			w.log.Warn("watchdog: cannot raise the format level; retrying", "err", err)
			sleep.For(ctx, w.timers.Heartbeat())
		}
	}
	return true
}

// raiseFormat commits cluster.MinFormat. upgraded names the other members that are known to read it. A member that has not
// responded may still have elected this leader, so they must make a majority, unless the cluster is new.
func (l *leadership) raiseFormat(ctx context.Context, upgraded []string) error {
	voters := l.w.Voters()
	unknown := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return name == l.w.memberOf(l.n.id) || slices.Contains(upgraded, name) })
	if l.w.State().Format != 0 && 2*len(unknown) >= len(voters) {
		return fmt.Errorf("the release of %s is unknown", strings.Join(unknown, " and "))
	}
	command, err := cluster.EncodeCommand(raiseToMinFormat())
	if err == nil {
		_, err = l.propose(ctx, proposeRequest{Command: command})
	}
	return err
}

// belowMinFormat reports whether the cluster may not have reached cluster.MinFormat. The applied state alone cannot
// tell, because a member without a snapshot applies its log from the lowest level at each start.
func (w *Watchdog) belowMinFormat() bool {
	return max(valueOf(&w.stored).Format, w.State().Format) < cluster.MinFormat
}

// watchReleases stops this member if one of an earlier release appears before the cluster has reached cluster.MinFormat.
func (w *Watchdog) watchReleases(ctx context.Context) {
	for sleep.For(ctx, identityInterval) && w.belowMinFormat() {
		if _, ok := w.checkReleases(ctx); !ok {
			return
		}
	}
}

// checkReleases returns the running members that state their format level. If the release of another one does not let this
// member continue, ok is false, and Run returns the reason.
func (w *Watchdog) checkReleases(ctx context.Context) (upgraded []string, ok bool) {
	if w.cfg.standalone() {
		return nil, true
	}
	// A member without a log does not know the cluster's level. It must be able to join members of 1.5.0.
	hasLog := valueOf(&w.stored).Format != 0
	others := w.discoverMembers(ctx, helloRequest{})
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if others[name].Format != 0 {
			upgraded = append(upgraded, name)
		} else if hasLog || w.runsReleaseBefore150(ctx, name) {
			w.fail(fmt.Errorf("%s runs %w, and this member's stored state is below format level %d, so the cluster cannot be upgraded "+
				"one host at a time. Either stop pgproxy on all hosts, the primary's first, and start the new release on all of them, or "+
				"install 1.5.0 on this host and then on the others, and wait for that level; see docs/old-releases.md", name, ErrEarlierRelease, cluster.MinFormat))
			return nil, false
		}
	}
	return upgraded, true
}

// runsReleaseBefore150 reports whether a member is known to run a release before 1.5.0. No such release states its
// version to a member that has not joined, but all of them lack the route of respondPadded.
func (w *Watchdog) runsReleaseBefore150(ctx context.Context, member string) bool {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	err := w.caller.call(ctx, serverAddress(member, w.contacts()[member]), "padded", struct{}{}, &struct{}{})
	refusal, ok := errors.AsType[*callError](err)
	return ok && refusal.status == http.StatusNotFound
}
