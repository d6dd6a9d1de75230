package pcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// Reloaded is the result of reloading the configuration file.
type Reloaded struct {
	// Changed lists the changed keys, such as "pool.size 50 -> 3", and the keys that name a file whose
	// content has changed.
	Changed []string
	// Restart lists the changed keys that take effect only after a restart.
	Restart []string
	// Overridden lists the keys of the file that the shared configuration overrides.
	Overridden []string
	// Differs describes how the backends in the file differ from those in the cluster state, or is empty if
	// they are the same. Such a change takes effect when the files of all members agree.
	Differs string
	Config  string // fingerprint of the file's backends and synchronous settings, as in cluster.Report.Config
	// Before lists the changes of the last automatic reload, and At is the time of that reload.
	Before []string
	At     time.Time
}

// Running identifies the configuration in effect on a member, without revealing its values.
type Running struct {
	Member string            `json:"member"`
	File   string            `json:"file"`
	Keys   map[string]string `json:"keys"` // digest of each value, by key path
	// Notices are warnings for pgproxy check: current problems, and missing setup on the servers and
	// databases in use.
	Notices []string `json:"notices,omitempty"`
	// Notes are lines for pgproxy check that need no action.
	Notes []string `json:"notes,omitempty"`
	// Format is the format level of the cluster state. A member of release 1.5.0 does not report it.
	Format int `json:"format,omitempty"`
}

// config responds with the digests of this member's active configuration. It does not reveal any values.
func (s *Server) config(_ context.Context, r *request) error {
	return r.out.value(s.deps.Running())
}

// reload reloads this member's configuration file and describes the changes.
func (s *Server) reload(ctx context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	done, err := s.deps.Reload(ctx)
	if err != nil && errors.Is(err, ctx.Err()) {
		return httpErrorf(http.StatusGatewayTimeout, "the reload is still running on %s, and may yet succeed or fail; pgproxy check shows whether the file is in effect", s.deps.Member)
	}
	if err != nil {
		return conflict("not reloaded, the old configuration stays in effect: %s", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	sentence := fmt.Sprintf("%s reloaded its configuration; ", s.deps.Member)
	changed, before := done.Changed, done.Before
	effect := Effect{Changed: new(len(changed) > 0)}
	// If the backends in the file differ from the cluster state, drop their keys from the lists, because
	// done.Differs describes those changes in more detail.
	if done.Differs != "" {
		isBackend := func(key string) bool { return strings.HasPrefix(key, "backends") }
		changed, before = slices.DeleteFunc(slices.Clone(changed), isBackend), slices.DeleteFunc(slices.Clone(before), isBackend)
	}
	switch {
	case len(changed) > 0:
		sentence += "changed: " + strings.Join(changed, ", ")
	case len(before) > 0:
		sentence += fmt.Sprintf("no changes since the automatic reload at %s UTC, which applied: %s", done.At.UTC().Format(time.DateTime), strings.Join(before, ", "))
	case done.Differs != "":
		return r.out.endWith(effect, "%s%s", sentence, s.describePendingBackends(ctx, done))
	default:
		sentence += "no keys or referenced files have changed"
	}
	if len(done.Overridden) > 0 {
		sentence += "; the shared configuration overrides: " + strings.Join(done.Overridden, ", ")
	}
	if len(done.Restart) > 0 {
		sentence += "; a restart is needed for: " + strings.Join(done.Restart, ", ")
	}
	if done.Differs != "" {
		sentence += "; " + s.describePendingBackends(ctx, done)
	}
	return r.out.endWith(effect, "%s", sentence)
}

// describePendingBackends describes a change of the backends that is not in effect yet, and names the members
// whose files do not contain it.
func (s *Server) describePendingBackends(ctx context.Context, done Reloaded) string {
	other, err := s.membersWithout(ctx, done.Config)
	// A member whose file does not list a backend learns of its change from the cluster state.
	for deadline := time.Now().Add(publishWait); err == nil && s.deps.Cluster.State().PublishesHosts() && time.Now().Before(deadline); {
		if len(other) == 0 {
			return done.Differs + ": all members have accepted this change"
		}
		sleep.For(ctx, publishWait/20)
		other, err = s.membersWithout(ctx, done.Config)
	}
	if err != nil || len(other) == 0 {
		return done.Differs + ": this takes effect as soon as the files of all members agree"
	}
	return fmt.Sprintf("%s: this takes effect after the same change is made on %s", done.Differs, strings.Join(other, " and "))
}

// publishWait is how long the other members may need to apply a backend that this member has published.
const publishWait = 2 * time.Second

// membersWithout returns the other members whose backends do not have the given fingerprint.
func (s *Server) membersWithout(ctx context.Context, fingerprint string) (other []string, err error) {
	reports, err := s.deps.reports(ctx)
	for _, member := range slices.Sorted(maps.Keys(reports)) {
		if member != s.deps.Member && reports[member].Config != s.deps.Cluster.State().FingerprintInEffect(fingerprint) {
			other = append(other, member)
		}
	}
	return other, cmp.Or(err, ctx.Err())
}

// Reload makes the member reload its configuration file.
func (c *Client) Reload(ctx context.Context) (string, error) {
	return c.command(ctx, "reload", struct{}{})
}

// Running returns the digests of the member's active configuration.
func (c *Client) Running(ctx context.Context) (r Running, err error) {
	return r, c.get(ctx, "config", &r)
}
