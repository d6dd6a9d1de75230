package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/conceal"
)

const (
	// checkInterval is how often the agent compares postgresql.auto.conf with the shared settings.
	checkInterval = time.Second
	// attemptTimeout limits one attempt to apply or try shared settings.
	attemptTimeout = 20 * time.Second
	// retryInterval is the pause after an attempt that has failed without a verdict on the values.
	retryInterval = 10 * time.Second
)

// File is the part of autoconf.File that the shared settings need.
type File interface {
	Read() (autoconf.Entries, error)
	Overridden(name string) bool
	Write(dir string, changes ...autoconf.Entries) error
	Try(ctx context.Context, conn query.Conn, changes autoconf.Entries, record func(previous autoconf.Entries) error) error
	Revert(ctx context.Context, previous autoconf.Entries) error
}

// Session is a new superuser connection to the local server.
type Session interface {
	query.Conn
	query.Closer
}

// Deps holds what a Keeper needs. The fields without a comment are those of agent.Deps or local.Server.
type Deps struct {
	Managed    bool
	RecordFile string // path of the file in which the Keeper stores its record

	Conn            query.Conn
	AutoConf        File
	DataDir         func() string
	ConfigFile      func() string // returns the path of postgresql.conf
	Connect         func(context.Context) (Session, error)
	RestartSettings func(context.Context) (map[string]bool, error)
	Log             *slog.Logger

	Shared   func() *cluster.Shared
	Changed  func() <-chan struct{}
	Nudge    func()
	Reversed func(settings []string)
	Login    func(context.Context) error
	Idle     func() bool // reports whether the server is running, and no step, failover or switchover is in progress
}

// Keeper applies the shared settings to the local server. It is safe for concurrent use.
type Keeper struct {
	deps      Deps
	notifying sync.WaitGroup                       // calls of Deps.Reversed, which wait for the leader
	status    atomic.Pointer[cluster.SharedStatus] // nil until the record is loaded

	// busy is held during each change of the settings, and during each start of the server. It guards record.
	busy   sync.Mutex
	record record
	saved  string // record as it was last saved
}

// New returns a Keeper. Call Load before its other methods.
func New(deps Deps) *Keeper { return &Keeper{deps: deps} }

// record is what the agent stores about the shared settings.
type record struct {
	// Own has the host's own entry of each setting that is or was shared, until the agent has put it back.
	Own autoconf.Entries `json:"own,omitempty"`
	// Applied has the entries that the agent has written. If the file differs from them, an operator has changed it.
	Applied autoconf.Entries `json:"applied,omitempty"`
	// Started has the entry with which the server last started, for each setting that the agent has changed since.
	// Postmaster is the start time of the server that ran at the last change, or "" if none did.
	Started    autoconf.Entries `json:"started,omitempty"`
	Postmaster string           `json:"postmaster,omitempty"`
	// Unverified has the entries to put back if a change is interrupted before a login has succeeded with it.
	Unverified autoconf.Entries `json:"unverified,omitempty"`
	Rejected   []rejection      `json:"rejected,omitempty"`
}

// rejection holds entries that the agent has undone together.
type rejection struct {
	Entries  autoconf.Entries      `json:"entries"`
	Step     cluster.RejectionStep `json:"step"`
	Revision uint64                `json:"revision"`
	At       time.Time             `json:"at,omitzero"`
	// Error and Lacks are the fields of cluster.Rejection.
	Error string `json:"error,omitempty"`
	Lacks string `json:"lacks,omitempty"`
}

// wanted returns the entry that each setting should have, if it is or was shared.
func (r *record) wanted(doc *cluster.Shared) autoconf.Entries {
	all := r.Own.Of(r.Own)
	for name, value := range doc.Settings() {
		all[name] = autoconf.Value(value)
	}
	return all
}

// standing returns the rejections that still apply. An operator ends one by changing or repeating one of its values.
func (r *record) standing(doc *cluster.Shared) []rejection {
	wanted := r.wanted(doc)
	return slices.DeleteFunc(slices.Clone(r.Rejected), func(old rejection) bool {
		named := func(name string) bool { return slices.Contains(doc.Changed, cluster.PostgresPrefix+name) }
		return !maps.Equal(wanted.Of(old.Entries), old.Entries) || doc.Revision != old.Revision && slices.ContainsFunc(old.Entries.Names(), named)
	})
}

// changes returns the entries that the agent has to write into file, the content of postgresql.auto.conf.
func (k *Keeper) changes(doc *cluster.Shared, file autoconf.Entries) autoconf.Entries {
	all, rejected := k.record.wanted(doc), k.record.standing(doc)
	maps.DeleteFunc(all, func(name string, want autoconf.Entry) bool {
		return autoconf.Same(name, file[name], want) || k.deps.AutoConf.Overridden(name) ||
			slices.ContainsFunc(rejected, func(r rejection) bool { _, ok := r.Entries[name]; return ok })
	})
	return all
}

// observe updates the record for a new revision and for the current file, and returns the necessary changes.
func (k *Keeper) observe(doc *cluster.Shared, file autoconf.Entries) autoconf.Entries {
	r, shared := &k.record, doc.Settings()
	r.Rejected = r.standing(doc)
	for name, value := range shared {
		want := autoconf.Value(value)
		_, known := r.Own[name]
		applied, written := r.Applied[name]
		if autoconf.Same(name, file[name], want) && (!known || written && !autoconf.Same(name, applied, want)) {
			// The value has come with a copy of another server's file or with a DRBD disk, so the server may never have
			// started with it.
			k.noteChange(autoconf.Entries{name: {}}, autoconf.Entries{name: want})
		}
	}
	for name, own := range r.Own {
		if _, still := shared[name]; !still && (autoconf.Same(name, file[name], own) || isRequired(name)) {
			delete(r.Own, name)
			delete(r.Applied, name)
		}
	}
	return k.changes(doc, file)
}

// isRequired reports whether a shared setting stays when it is unset. It can be shared only with the value that a
// cluster needs, and the agent cannot tell that entry from the one that pgproxy init has written.
func isRequired(name string) bool { return name == "wal_log_hints" || name == "password_encryption" }

// noteChange records that the agent has replaced the entries in before with those in after.
func (k *Keeper) noteChange(before, after autoconf.Entries) {
	for name := range after {
		was, applied := k.record.Applied[name] // the file may have an operator's change that is being reversed
		if !applied {
			was = before[name]
		}
		for _, first := range []autoconf.Entries{k.record.Own, k.record.Started} {
			if _, known := first[name]; !known {
				first[name] = was
			}
		}
	}
	maps.Copy(k.record.Applied, after)
}

// reject records that the agent has undone the entries.
func (k *Keeper) reject(doc *cluster.Shared, undone autoconf.Entries, step cluster.RejectionStep, why error) {
	k.deps.Log.Error("the server rejects shared settings, so the agent has undone them", "settings", undone.Names(), "step", step, "err", why)
	revision, _ := doc.Current()
	// A rewind puts the saved files back, so the start after it rejects the same entries again.
	earlier := slices.DeleteFunc(k.record.Rejected, func(r rejection) bool { return maps.Equal(r.Entries, undone) })
	k.record.Rejected = append(earlier, rejection{
		Entries: undone, Step: step, Revision: revision, At: time.Now(), Error: quoteError(why, undone), Lacks: k.describeLacking(undone, ""),
	})
	for name := range undone {
		delete(k.record.Applied, name)
	}
}

// maxErrorLength limits the error in a rejection, which is part of each report.
const maxErrorLength = 600

// quoteError returns the text of the error that the entries have caused, without their secret values.
func quoteError(err error, entries autoconf.Entries) string {
	text := strings.Join(strings.Fields(conceal.In(err.Error(), pgconf.Secrets(values(entries))...)), " ")
	if len(text) > maxErrorLength {
		text = strings.ToValidUTF8(text[:maxErrorLength], "") + "..."
	}
	return text
}

// Load reads the record. A damaged record must not keep pgproxy from starting.
func (k *Keeper) Load() {
	k.busy.Lock()
	defer k.busy.Unlock()
	if r, err := disk.ReadJSON[record](k.deps.RecordFile); err != nil {
		k.deps.Log.Warn("could not read the record of the shared settings; the host's own values are forgotten", "err", err)
	} else if r != nil {
		k.record = *r
	}
	for _, e := range []*autoconf.Entries{&k.record.Own, &k.record.Applied, &k.record.Started} {
		*e = e.Of(*e)
	}
	k.saved = fmt.Sprint(k.record)
	k.publish(0)
}

// save writes the record if it has changed.
func (k *Keeper) save() error {
	text := fmt.Sprint(k.record)
	if text == k.saved {
		return nil
	}
	if err := disk.WriteJSON(k.deps.RecordFile, k.record); err != nil {
		return err
	}
	k.saved = text
	return nil
}

// publish updates the report. A revision of 0 keeps the previous one.
func (k *Keeper) publish(revision uint64) {
	before := k.Report()
	status := cluster.SharedStatus{Revision: cmp.Or(revision, before.Revision)}
	for _, r := range k.record.Rejected {
		status.Rejected = append(status.Rejected, cluster.Rejection{Settings: r.Entries.Names(), Step: r.Step, Error: r.Error, Lacks: r.Lacks})
	}
	if k.status.Store(&status); !reflect.DeepEqual(status, before) {
		k.deps.Nudge()
	}
}

// Report returns the value of cluster.Local.Shared.
func (k *Keeper) Report() cluster.SharedStatus {
	return *cmp.Or(k.status.Load(), new(cluster.SharedStatus))
}

// document returns the shared configuration. It returns nil if there is none, or if pgproxy does not manage the server.
func (k *Keeper) document() *cluster.Shared {
	if k.deps.Shared == nil || !k.deps.Managed {
		return nil
	}
	return k.deps.Shared()
}

// Run applies the shared settings to the running server until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	defer k.notifying.Wait()
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for failure := ""; ; {
		changed, again := k.deps.Changed(), tick.C
		if err := k.update(ctx); err == nil {
			failure = ""
		} else if again = time.After(retryInterval); ctx.Err() == nil && err.Error() != failure {
			failure = err.Error()
			k.deps.Log.Warn("could not apply the shared settings; retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// update makes the necessary changes on the running server.
func (k *Keeper) update(ctx context.Context) (err error) {
	k.busy.Lock()
	defer k.busy.Unlock()
	// An interrupted change may keep the agent from logging in, so undo it whatever the state of the server.
	if err := k.undoUnverified(ctx); err != nil {
		return err
	}
	doc := k.document()
	if doc == nil || !k.deps.Idle() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if err := errors.Join(k.confirmStart(ctx), k.endRejections(ctx)); err != nil {
		return err
	}
	file, err := k.deps.AutoConf.Read()
	if err != nil {
		return err
	}
	if changes := k.observe(doc, file); len(changes) > 0 {
		err = k.apply(ctx, doc, changes)
	}
	if err = errors.Join(err, k.save()); err != nil {
		k.publish(0)
		return err
	}
	k.publish(doc.Revision)
	return nil
}

// apply makes the changes. If the server rejects them, it makes them one by one to find the culprits.
func (k *Keeper) apply(ctx context.Context, doc *cluster.Shared, changes autoconf.Entries) error {
	reversed := slices.DeleteFunc(changes.Names(), func(name string) bool { return !changes[name].Set || k.record.Applied[name] != changes[name] })
	err := k.change(ctx, changes, true)
	switch rejected, ok := errors.AsType[*rejectedError](err); {
	case err == nil:
		k.deps.Log.Info("applied shared settings", "settings", changes.Names(), "revision", doc.Revision)
		if len(reversed) > 0 && k.deps.Reversed != nil {
			k.notifying.Go(func() { k.deps.Reversed(reversed) })
		}
	case !ok:
		return err
	case len(changes) == 1:
		k.reject(doc, changes, rejected.step, err)
	default:
		for _, name := range changes.Names() {
			if err := k.apply(ctx, doc, autoconf.Entries{name: changes[name]}); err != nil {
				return err
			}
		}
	}
	return nil
}
