package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/pcp"
)

// This file lays the shared configuration over this member's file. A member that cannot do that is closed: it keeps
// its sessions and its server, but admits no client, because its file may have more permissive rules.

// sharedRetry is how often a closed member tries the shared configuration again.
const sharedRetry = 5 * time.Second

// newMemberFile exists in data_dir from a member's first start until it has caught up with a leader.
const newMemberFile = "new_member"

// sharing is a member's state of the shared configuration. After the start, only the reloader's goroutine changes it.
type sharing struct {
	kept     atomic.Pointer[cluster.Shared] // this member's copy, or nil
	damaged  error                          // why the copy could not be read, or nil
	overlaid atomic.Pointer[overlay]        // never nil
	// caughtUp is true once the member has handled the shared configuration that the leader has.
	caughtUp atomic.Bool
	changed  notify.Notifier // notified when caughtUp changes

	savedFor string // the owner for which this process has written kept to the disk, or ""
	failures logthrottle.Throttle
}

// overlay is the result of laying the shared configuration over a file. It is immutable.
type overlay struct {
	file       *ConfigFile     // the last valid file, without shared values
	doc        *cluster.Shared // nil if there is none
	overridden []string
	err        error // why the member is closed, or nil
	at         time.Time
}

// withShared returns the file with the shared values. A witness takes only those that it uses.
func (f *ConfigFile) withShared(doc *cluster.Shared) *ConfigFile {
	_, values := doc.Current()
	if f.Config.Witness() {
		values = configs.WithoutClientKeys(values)
	}
	if len(values) == 0 {
		return f
	}
	return parseConfig(f.Name, f.data, values)
}

// firstOverlay returns the configuration with which a member starts, and the state of its shared configuration.
func firstOverlay(f *ConfigFile) (*ConfigFile, *sharing) {
	s := new(sharing)
	doc, err := readSharedCopy(f.Config)
	s.damaged = err
	s.kept.Store(doc)
	merged := f.withShared(doc)
	if len(merged.Faults) > 0 {
		// Keep at least the rules for failovers, on which the members must agree.
		err, merged = merged.Faults, f.withShared(&cluster.Shared{Values: configs.WithoutClientKeys(doc.Values)})
		if len(merged.Faults) > 0 {
			merged = f
		}
	}
	s.overlaid.Store(&overlay{file: f, doc: doc, overridden: merged.Overridden, err: err, at: time.Now()})
	return merged, s
}

// current returns the last overlay. It is empty if the member has no configuration file.
func (s *sharing) current() *overlay {
	if s == nil {
		return new(overlay)
	}
	return s.overlaid.Load()
}

// sharedDocument returns the shared configuration that this member must use, or nil if there is none.
func (m *member) sharedDocument() *cluster.Shared {
	if m.shared == nil {
		return nil
	}
	// Read kept first: it may be replaced with a later value of the state, but never with an earlier one.
	kept, ready := m.shared.kept.Load(), m.isCaughtUp()
	recorded := m.main.watchdog.LastKnownState().Shared
	if kept.Replaces(recorded) || !ready && kept != nil && kept.Revision > recorded.Revision {
		return kept
	}
	return recorded
}

func (m *member) isCaughtUp() bool {
	select {
	case <-m.main.watchdog.Ready():
		return true
	default:
		return false
	}
}

func sameShared(a, b *cluster.Shared) bool {
	return a == b || a != nil && b != nil && a.Revision == b.Revision && maps.Equal(a.Values, b.Values)
}

// activate puts the file f into effect together with doc. If it fails, the previous configuration stays in effect.
func (r *reloader) activate(f *ConfigFile, doc *cluster.Shared) (pcp.Reloaded, error) {
	merged := f.withShared(doc)
	if len(merged.Faults) > 0 {
		return pcp.Reloaded{}, merged.Faults
	}
	done, err := r.member.configure(merged.Config)
	if err != nil {
		return done, err
	}
	o := &overlay{file: f, doc: doc, overridden: merged.Overridden}
	if doc == nil {
		o.err = r.member.shared.damaged
	}
	r.member.useOverlay(o)
	done.Overridden = merged.Overridden
	return done, nil
}

// useOverlay records o, and closes or opens the member.
func (m *member) useOverlay(o *overlay) {
	o.at = time.Now()
	old := m.shared.overlaid.Swap(o)
	// Logins that have waited for the member to catch up were matched with the rules of an earlier revision.
	if (o.err == nil) != (old.err == nil) || !m.shared.caughtUp.Load() && !sameShared(o.doc, old.doc) {
		m.proxyServer.RestartLogins(o.err != nil)
	}
	if o.err != nil && (old.err == nil || o.err.Error() != old.err.Error()) {
		logClosed(m.log, o.err)
	}
	m.main.watchdog.Nudge()
}

// startShared refuses logins from the start if the member cannot apply the shared configuration. A member that is
// new to an existing cluster refuses the logins to main until it has caught up with the leader.
func (m *member) startShared(s *sharing) {
	m.shared = s
	if o := s.current(); o.err != nil {
		logClosed(m.log, o.err)
		m.proxyServer.RestartLogins(true)
	}
	if m.isUninformed() {
		m.proxyServer.AwaitCluster(true)
		// An error here also keeps the watchdog from starting.
		_ = errors.Join(os.MkdirAll(m.cfg.DataDir, 0o700), os.WriteFile(filepath.Join(m.cfg.DataDir, newMemberFile), nil, 0o600))
	}
}

// isUninformed reports whether a starting member cannot know if its cluster has shared client rules.
func (m *member) isUninformed() bool {
	_, noLog := os.Stat(filepath.Join(m.cfg.DataDir, "raft.db"))
	_, noMarker := os.Stat(filepath.Join(m.cfg.DataDir, newMemberFile))
	return (noLog != nil || noMarker == nil) && m.shared.current().doc == nil && m.cfg.Partial()
}

func logClosed(log *slog.Logger, err error) {
	log.Error("cannot apply the shared configuration, so this member admits no client", "err", err)
}

// followShared puts a changed shared configuration into effect, and keeps the member's copy and the cluster state equal.
func (r *reloader) followShared(ctx context.Context) {
	m := r.member
	ready := m.isCaughtUp()
	old := m.shared.current()
	retry := old.err != nil && time.Since(old.at) >= sharedRetry
	if retry && m.shared.damaged != nil && m.shared.kept.Load() == nil { // an operator may have repaired or deleted it
		repaired, err := readSharedCopy(old.file.Config)
		m.shared.damaged = err
		m.shared.kept.Store(repaired)
	}
	doc := m.sharedDocument()
	if !sameShared(doc, old.doc) || retry {
		if done, err := r.activate(old.file, doc); err != nil {
			m.useOverlay(&overlay{file: old.file, doc: doc, overridden: old.overridden, err: err})
		} else if m.shared.current().err == nil {
			revision, _ := doc.Current()
			r.log.Info("shared configuration applied", "revision", revision, "changed", strings.Join(done.Changed, ", "))
		}
	}
	if !ready {
		return
	}
	if !m.shared.caughtUp.Swap(true) {
		m.proxyServer.AwaitCluster(false)
		_ = os.Remove(filepath.Join(m.cfg.DataDir, newMemberFile)) // A leftover only delays logins after the next start.
		m.shared.changed.Notify()
	}
	if doc != nil {
		m.keepShared(ctx, doc)
	}
}

// keepShared stores doc as this member's copy. If the cluster state was reset, it proposes the copy.
func (m *member) keepShared(ctx context.Context, doc *cluster.Shared) {
	s := m.shared
	// Also write an unchanged copy after the secret has changed, and once after the start, because a file may be missing.
	if old, owner := s.kept.Swap(doc), copyOwners(m.secrets.members)[0]; !sameShared(old, doc) || s.savedFor != owner {
		s.savedFor = ""
		if err := writeSharedCopy(m.cfg.DataDir, owner, doc); err == nil {
			s.savedFor = owner
		} else if s.failures.Count("") > 0 {
			m.log.Warn("cannot write the copy of the shared configuration; retrying", "err", err)
		}
	}
	state := m.main.watchdog.State()
	c := cluster.Command{Kind: cluster.KindShare, Member: m.cfg.Name, Shared: &cluster.Shared{Revision: doc.Revision, Values: doc.Values, Restored: true}}
	if doc.Replaces(state.Shared) && time.Now().Before(m.main.watchdog.LeaseEnd()) {
		_ = m.main.propose(ctx, c) // the next call repeats a failed proposal
	}
}

// awaitShared waits until a member that has caught up with the leader has handled its shared configuration.
func (m *member) awaitShared(ctx context.Context) {
	for m.shared != nil && m.isCaughtUp() {
		changed := m.shared.changed.Next()
		if m.shared.caughtUp.Load() {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// reportShared adds the state of the shared configuration to the report for the leader.
func (m *member) reportShared(r *cluster.Report) {
	o := m.shared.current()
	if r.Closed = o.err != nil; !r.Closed {
		r.Shared, _ = o.doc.Current()
	}
}

// sharedDeps returns the operator API's access to the shared configuration.
func (m *member) sharedDeps() *pcp.SharedDeps {
	return &pcp.SharedDeps{
		Current: m.sharedDocument, Assignment: configs.SharedAssignment, Values: configs.SharedValues, Text: configs.SharedText,
		Check: m.checkShared, Try: m.tryShared, Parse: m.parseShared,
	}
}

// checkShared returns an error if this member or its server could not use doc. warnings has what is new with doc.
func (m *member) checkShared(ctx context.Context, doc *cluster.Shared) (warnings []string, err error) {
	o := m.shared.current()
	if o.file == nil {
		return nil, errors.New("this member has no configuration file")
	}
	if err := m.checkAccessKeys(doc); err != nil {
		return nil, err
	}
	// Parse the file even without shared values, because the files that it names may have changed.
	_, values := doc.Current()
	if m.cfg.Witness() {
		values = configs.WithoutClientKeys(values)
	}
	merged := parseConfig(o.file.Name, o.file.data, values)
	if len(merged.Faults) > 0 {
		return nil, merged.Faults
	}
	before := o.file.withShared(o.doc).Warnings
	for _, w := range merged.Warnings {
		if !slices.Contains(before, w) {
			warnings = append(warnings, w.Error())
		}
	}
	if w := copyWarning(m.cfg.DataDir); w != "" {
		warnings = append(warnings, w)
	}
	if m.agent != nil {
		warnings, err = append(warnings, m.agent.SharedWarnings(doc)...), m.agent.CheckShared(ctx, doc)
	}
	return warnings, err
}

func (m *member) parseShared(ctx context.Context, doc *cluster.Shared) error {
	if m.agent == nil {
		return errNoAgent
	}
	return m.agent.ParseShared(ctx, doc)
}

func (m *member) tryShared(ctx context.Context, doc *cluster.Shared) error {
	if m.agent == nil {
		return errNoAgent
	}
	return m.agent.TryShared(ctx, doc)
}

// logInToOwnServer logs in to this host's server as the health checks do.
func (m *member) logInToOwnServer(ctx context.Context) error {
	address, err := m.main.addressOf(m.ownBackend())
	if err != nil {
		return err
	}
	config, err := m.main.upstream.MonitorConfig(address)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return fmt.Errorf("log in as the monitor role: %w", err)
	}
	_ = conn.Close(ctx) // the login has succeeded
	return nil
}

// reportReversal records in the cluster state that the agent has reversed a local change of shared settings.
func (m *member) reportReversal(settings []string) {
	c := cluster.Command{Kind: cluster.KindReversed, Backend: m.ownBackend(), Due: settings}
	if err := m.main.propose(context.Background(), c); err != nil {
		m.main.log.Warn("a local change of shared settings was reversed, but the event cannot be recorded", "settings", settings, "err", err)
	}
}
