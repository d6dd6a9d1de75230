package pcp

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A change of the shared configuration has four steps. Every reachable member checks it, one server tries its
// PostgreSQL settings and undoes them again, one command commits it, and each host applies it. Only the third step
// leaves anything behind, so the command may be interrupted at any time.

const (
	// These are the forwarded requests for SharedDeps.Check, Try and Parse.
	checkSharedVerb = "check-shared"
	trySharedVerb   = "try-shared"
	parseSharedVerb = "parse-shared"
	// sharedStepTimeout limits each step. It is below responseTimeout, which limits the client's wait for the first.
	sharedStepTimeout = 12 * time.Second
)

// SharedDeps gives access to the shared configuration. Values are in the form of cluster.Shared.Values.
type SharedDeps struct {
	// Current returns the shared configuration that this member uses, or nil if there is none.
	Current func() *cluster.Shared
	// Assignment returns the values for KEY=TEXT, Values those of a document, and Text the document.
	Assignment func(key, text string) (map[string]string, error)
	Values     func(name, document string) (map[string]string, error)
	Text       func(values map[string]string) string
	// Check returns an error if this member could not use doc. It changes nothing.
	Check func(ctx context.Context, doc *cluster.Shared) (warnings []string, err error)
	// Try returns an error if this host's server rejects the settings of doc, or logins with them.
	Try func(ctx context.Context, doc *cluster.Shared) error
	// Parse replaces Try in a dry run. It does not touch the server. It may be nil.
	Parse func(ctx context.Context, doc *cluster.Shared) error
}

// ConfigChange is a change of the shared configuration. It has either Document, or Set and Unset.
type ConfigChange struct {
	// Set has the text of each key, as pgproxy config set takes it. The text of the empty key is a document, which
	// changes only the keys that it has.
	Set      map[string]string `json:"set,omitempty"`
	Unset    []string          `json:"unset,omitempty"`    // keys or sections
	Document *string           `json:"document,omitempty"` // replaces all values
	// Revision, if not nil, is the revision that the change must replace.
	Revision *uint64 `json:"revision,omitempty"`
	// IfNeeded skips the keys in Unset that are not shared. Client.IfNeeded sets it too.
	IfNeeded bool `json:"if_needed,omitempty"`
	// DryRun stops after the checks. PostgreSQL only parses the settings, because trying them applies them for a moment.
	DryRun bool `json:"dry_run,omitempty"`
}

// ChangeConfig changes the shared configuration, passes warnings to fn, and waits until the reachable hosts have
// applied the change. It works only on the Unix socket.
func (c *Client) ChangeConfig(ctx context.Context, change ConfigChange, fn func(Event) error) (string, error) {
	change.IfNeeded = change.IfNeeded || c.ifNeeded
	return stream(ctx, c, http.MethodPost, "config/shared", change, fn)
}

// onSocket reports whether the request has come through the Unix socket.
func (r *request) onSocket() bool {
	p, _ := r.Context().Value(peerKey{}).(peer)
	return p.known && p.tls == nil
}

// changeConfig changes the shared configuration.
func (s *Server) changeConfig(ctx context.Context, r *request) error {
	var o ConfigChange
	switch err := r.decode(&o); {
	case !r.onSocket(): // a setting such as archive_command would give the holder of a token a shell
		return conflict("the shared configuration can be changed only through the Unix socket; run the command on a member's host")
	case err != nil:
		return err
	case s.deps.Shared == nil:
		return errNoShared
	}
	reports, err := s.deps.awaitReports(ctx)
	if err != nil {
		return err
	}
	next, err := s.deps.Shared.next(o, reports)
	if err != nil {
		return conflict("%v; nothing was changed", oneError(err))
	}
	if len(next.Changed) == 0 {
		return r.out.endUnchanged("the shared configuration already has these values; nothing was changed")
	}
	if err := s.checkEverywhere(ctx, r, next); err != nil {
		return conflict("%v; nothing was changed", err)
	}
	r.dryRun = o.DryRun
	if err := s.trySettings(ctx, r, next, reports); err != nil {
		return conflict("%v; nothing was changed", err)
	}
	if o.DryRun {
		return r.out.endDryRun("this would change %s", strings.Join(next.Changed, ", "))
	}
	if _, _, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindShare, Shared: next}); err != nil {
		if _, refused := errors.AsType[*httpError](err); !refused {
			err = fmt.Errorf("%w; pgproxy config show tells whether revision %d exists", err, next.Revision)
		}
		return err
	}
	return s.awaitApplied(ctx, r, next)
}

// oneError returns the lines of an error as one line.
func oneError(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// next returns the revision that results from a change. Its list Changed is empty if the change has no effect.
func (d *SharedDeps) next(o ConfigChange, reports cluster.Reports) (*cluster.Shared, error) {
	revision, before := d.Current().Current()
	if o.Revision != nil && *o.Revision != revision {
		return nil, errors.New("another command has changed the shared configuration meanwhile")
	}
	values, named := make(map[string]string), slices.Clone(o.Unset)
	maps.Copy(values, before)
	if o.Document != nil {
		if len(o.Set)+len(o.Unset) > 0 {
			return nil, errors.New("document cannot be combined with set or unset")
		}
		var err error
		if values, err = d.Values("document", *o.Document); err != nil {
			return nil, err
		}
		// A document from before an upgrade must not lock out the clients for which the upgrade has set these keys. An
		// edit, which names its revision, has shown them to the operator.
		for _, key := range d.Current().OpenKeys() {
			if _, named := values[key]; !named && o.Revision == nil {
				values[key] = cluster.Everywhere
			}
		}
	}
	rejected := rejectedKeys(reports)
	for _, key := range o.Unset {
		n := len(values)
		maps.DeleteFunc(values, func(k, _ string) bool { return strings.HasPrefix(k+".", strings.ToLower(key)+".") })
		if len(values) == n && !slices.Contains(rejected, key) && !o.IfNeeded {
			return nil, fmt.Errorf("%q is not in the shared configuration", key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(o.Set)) {
		assigned, err := d.Assignment(key, o.Set[key])
		if err != nil {
			return nil, err
		}
		maps.Copy(values, assigned)
		named = slices.AppendSeq(named, maps.Keys(assigned))
	}
	if err := cluster.CheckSharedSize(values); err != nil {
		return nil, err
	}
	// The members store their copies as a document.
	if read, err := d.Values("document", d.Text(values)); err != nil || !maps.Equal(read, values) {
		return nil, errors.New("these keys and values cannot be written as one YAML document; check the names of the keys")
	}
	next := &cluster.Shared{Revision: revision + 1, Values: values, Changed: cluster.ChangedKeys(before, values)}
	// Naming a rejected setting again asks the agents for another attempt.
	next.Changed = append(next.Changed, slices.DeleteFunc(named, func(key string) bool { return !slices.Contains(rejected, key) })...)
	slices.Sort(next.Changed)
	next.Changed = slices.Compact(next.Changed)
	return next, nil
}

// rejectedKeys returns the keys of the settings that an agent has undone.
func rejectedKeys(reports cluster.Reports) (keys []string) {
	for _, r := range reports {
		for _, rejection := range cmp.Or(r.Local, new(cluster.Local)).Shared.Rejected {
			for _, name := range rejection.Settings {
				keys = append(keys, cluster.PostgresPrefix+name)
			}
		}
	}
	return keys
}

// sharedVerdict is the response to checkSharedVerb and trySharedVerb.
type sharedVerdict struct {
	Warnings []string `json:"warnings,omitempty"`
	Error    string   `json:"error,omitempty"`
}

// judgeShared handles checkSharedVerb, trySharedVerb and parseSharedVerb.
func (d *Deps) judgeShared(ctx context.Context, verb string, doc *cluster.Shared) (v sharedVerdict) {
	ctx, cancel := context.WithTimeout(ctx, sharedStepTimeout)
	defer cancel()
	var err error
	switch {
	case verb == checkSharedVerb:
		v.Warnings, err = d.Shared.Check(ctx, doc)
	case verb == trySharedVerb:
		err = d.Shared.Try(ctx, doc)
	case d.Shared.Parse != nil:
		err = d.Shared.Parse(ctx, doc)
	}
	if err != nil {
		v.Error = Brief(oneError(err))
	}
	return v
}

// answerShared handles a forwarded checkSharedVerb or trySharedVerb.
func (d *Deps) answerShared(verb string, payload json.RawMessage) (sharedVerdict, error) {
	var doc cluster.Shared
	if err := json.Unmarshal(payload, &doc); err != nil || d.Shared == nil {
		return sharedVerdict{}, fmt.Errorf("the request %s is malformed, or this member has no configuration file", verb)
	}
	return d.judgeShared(context.Background(), verb, &doc), nil
}

// askShared returns the verdict of a member.
func (d *Deps) askShared(ctx context.Context, member, verb string, doc *cluster.Shared) (v sharedVerdict) {
	if member == d.Member {
		return d.judgeShared(ctx, verb, doc)
	}
	ctx, cancel := context.WithTimeout(ctx, sharedStepTimeout+time.Second)
	defer cancel()
	if err := d.callMember(ctx, member, verb, doc, &v); err != nil {
		v.Error = "it does not respond: " + err.Error()
	}
	return v
}

// presentMembers returns the sorted names of the members that are, or may be, in contact with the leader.
func (s *Server) presentMembers() (present []string) {
	w := s.deps.Watchdog()
	for _, m := range w.Members {
		if w.present(m.Name) || m.State == stateUnknown || m.Name == s.deps.Member {
			present = append(present, m.Name)
		}
	}
	slices.Sort(present)
	return present
}

// checkEverywhere has each reachable member check doc, and streams their warnings.
func (s *Server) checkEverywhere(ctx context.Context, r *request, doc *cluster.Shared) error {
	members := s.presentMembers()
	verdicts := make([]sharedVerdict, len(members))
	var asked sync.WaitGroup
	for i, member := range members {
		asked.Go(func() { verdicts[i] = s.deps.askShared(ctx, member, checkSharedVerb, doc) })
	}
	asked.Wait()
	failures, warnings := make(map[string][]string), make(map[string][]string) // members by text
	for i, v := range verdicts {
		if v.Error != "" {
			failures[v.Error] = append(failures[v.Error], members[i])
		}
		for _, w := range v.Warnings {
			warnings[w] = append(warnings[w], members[i])
		}
	}
	if len(failures) > 0 {
		return errors.New(strings.Join(withMembers(failures), "; "))
	}
	for _, text := range withMembers(warnings) {
		if err := r.out.item(Event{At: time.Now(), Epoch: s.deps.Cluster.State().Epoch, Kind: "warning", Text: text}); err != nil {
			return err
		}
	}
	return nil
}

// withMembers returns the sorted texts, each followed by the members that it applies to.
func withMembers(byText map[string][]string) (lines []string) {
	for _, text := range slices.Sorted(maps.Keys(byText)) {
		lines = append(lines, fmt.Sprintf("%s (on %s)", text, strings.Join(byText[text], ", ")))
	}
	return lines
}

// trySettings has one server try the changed PostgreSQL settings: the least important standby, or else the primary.
func (s *Server) trySettings(ctx context.Context, r *request, doc *cluster.Shared, reports cluster.Reports) error {
	changed := slices.DeleteFunc(slices.Clone(doc.Changed), func(key string) bool { return !strings.HasPrefix(key, cluster.PostgresPrefix) })
	sets := slices.ContainsFunc(changed, func(key string) bool { _, ok := doc.Values[key]; return ok })
	state := s.deps.Cluster.State()
	if sets && !state.FailsOver(s.deps.Managed) {
		return errors.New("PostgreSQL's settings can be shared only with failover.mode: managed, and servers with agents")
	}
	running := slices.DeleteFunc(slices.Clone(state.Backends), func(b cluster.Backend) bool { return !runsSteadily(reports, &b) || b.Status != cluster.StatusUp })
	switch {
	case len(changed) == 0 || !state.FailsOver(s.deps.Managed) || len(running) == 0 && !sets: // removing a value must remain possible
		return nil
	case len(running) == 0:
		return errors.New("no server is up that could try the settings")
	}
	rank := func(b cluster.Backend) int {
		if b.Name == state.Primary {
			return math.MaxInt
		}
		return b.Preference.Priority()
	}
	b := slices.MinFunc(running, func(x, y cluster.Backend) int { return cmp.Compare(rank(x), rank(y)) })
	if err := r.out.keepAlive(); err != nil {
		return err
	}
	verb := trySharedVerb
	if r.dryRun {
		verb = parseSharedVerb
	}
	if v := s.deps.askShared(ctx, b.Agent, verb, doc); v.Error != "" {
		return fmt.Errorf("%s (on %s)", v.Error, b.Name)
	}
	return r.out.keepAlive()
}

// runsSteadily reports whether the agent of b can query its server, and is not working on it.
func runsSteadily(reports cluster.Reports, b *cluster.Backend) bool {
	l := agentReport(reports, b.Agent, b.Name)
	return l != nil && l.Task == "" && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby)
}

// awaitApplied waits until the reachable hosts have applied doc, and ends the command.
func (s *Server) awaitApplied(ctx context.Context, r *request, doc *cluster.Shared) error {
	limit, tick := time.Now().Add(sharedStepTimeout), time.NewTicker(pauseReportInterval/2)
	defer tick.Stop()
	for !s.isApplied(ctx, doc) && time.Now().Before(limit) {
		if err := r.out.keepAlive(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return s.streamEnd(ctx, r)
		case <-tick.C:
		}
	}
	notes, failed := make(map[string][]string), false // keys by note
	shown := s.deps.sharedConfig(ctx, doc, true)
	for _, v := range shown.Values {
		if !slices.Contains(doc.Changed, v.Key) {
			continue
		}
		v.Overrides, failed = nil, failed || len(v.Rejected) > 0 // the warnings have named the files
		for _, note := range v.Notes() {
			notes[note] = append(notes[note], v.Key)
		}
	}
	sentence := fmt.Sprintf("the shared configuration has revision %d, which changes %s", doc.Revision, strings.Join(doc.Changed, ", "))
	for _, note := range slices.Sorted(maps.Keys(notes)) {
		sentence += "; " + strings.Join(notes[note], ", ") + ": " + note
	}
	if sentence = strings.Join(append([]string{sentence}, shown.Notes()...), "; "); failed || len(shown.Errors) > 0 {
		return conflict("%s", sentence)
	}
	return r.out.end("%s", sentence)
}

// isApplied reports whether each reachable member and each server that is up has handled doc.
func (s *Server) isApplied(ctx context.Context, doc *cluster.Shared) bool {
	reports, err := s.deps.reports(ctx)
	state := s.deps.Cluster.State()
	return err == nil && !slices.ContainsFunc(s.presentMembers(), func(member string) bool {
		r, b := reports[member], state.BackendOf(member)
		return r.Shared < doc.Revision || s.deps.Managed && b != nil && b.Status == cluster.StatusUp && r.Local != nil && r.Local.Shared.Revision < doc.Revision
	})
}
