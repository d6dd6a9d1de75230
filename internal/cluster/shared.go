package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// MaxSharedSize limits the keys and values of the shared configuration, in bytes.
const MaxSharedSize = 64 << 10

// PostgresPrefix begins the key of a PostgreSQL setting in Shared.Values.
const PostgresPrefix = "postgresql."

// ClosedText describes Report.Closed.
const ClosedText = "it cannot apply the shared configuration; pgproxy config show has the error"

// Shared is the shared configuration, which overrides the files of all hosts. It is immutable.
type Shared struct {
	Revision uint64 `json:"revision"`
	// Values has the text of each key: YAML for a key of pgproxy.yaml, the value as postgresql.conf has it between
	// its quotes for a PostgreSQL setting, and a whole HBA file for ClientRules. Apply does not interpret them.
	Values map[string]string `json:"values,omitempty"`
	// Changed lists the keys that the last command has named. Agents try a rejected value of those keys again.
	Changed []string `json:"changed,omitempty"`
	// Restored is true if a member has proposed its own copy, because the cluster state had been reset.
	Restored bool `json:"restored,omitempty"`
}

// Current returns the revision and the values. They are zero if s is nil.
func (s *Shared) Current() (revision uint64, values map[string]string) {
	if s == nil {
		return 0, nil
	}
	return s.Revision, s.Values
}

// Replaces reports whether a member's copy s takes the place of recorded, the value in the cluster state. That is
// so only after a reset of the state, until an operator makes the next change.
func (s *Shared) Replaces(recorded *Shared) bool {
	switch {
	case s == nil:
		return false
	case recorded == nil:
		return true
	}
	return recorded.Restored && s.Revision > recorded.Revision
}

// Settings returns the PostgreSQL settings, by name. s may be nil.
func (s *Shared) Settings() map[string]string {
	all := make(map[string]string)
	_, values := s.Current()
	for key, value := range values {
		if name, ok := strings.CutPrefix(key, PostgresPrefix); ok {
			all[name] = value
		}
	}
	return all
}

// WithSettings returns the next revision, in which the given PostgreSQL settings replace all those of s. It returns
// nil if they are the same. s may be nil.
func (s *Shared) WithSettings(settings map[string]string) *Shared {
	revision, before := s.Current()
	values := make(map[string]string)
	maps.Copy(values, before)
	maps.DeleteFunc(values, func(key, _ string) bool { return strings.HasPrefix(key, PostgresPrefix) })
	for name, value := range settings {
		values[PostgresPrefix+name] = value
	}
	changed := ChangedKeys(before, values)
	if len(changed) == 0 {
		return nil
	}
	if len(values) == 0 { // Decoding a snapshot yields nil.
		values = nil
	}
	return &Shared{Revision: revision + 1, Values: values, Changed: changed}
}

// ChangedKeys returns the sorted keys that only one of two maps has, or whose values differ.
func ChangedKeys(before, after map[string]string) (keys []string) {
	for key := range Values(after).With(before) {
		was, had := before[key]
		if is, has := after[key]; is != was || has != had {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// CheckSharedSize returns an error if the values exceed MaxSharedSize.
func CheckSharedSize(values map[string]string) error {
	size := 0
	for key, value := range values {
		size += len(key) + len(value)
	}
	if size > MaxSharedSize {
		return fmt.Errorf("the shared configuration would be longer than %d bytes", MaxSharedSize)
	}
	return nil
}

// share replaces the shared configuration. An operator's change must have the next revision, so that two operators
// cannot overwrite each other.
func (e *edit) share(c Command) error {
	if c.Shared == nil {
		return errors.New("the command has no shared configuration")
	}
	next := *c.Shared
	if err := CheckSharedSize(next.Values); err != nil {
		return err
	}
	switch revision, _ := e.Shared.Current(); {
	case next.Restored && !next.Replaces(e.Shared):
		return nil
	case e.convertsSettings():
		return errors.New("an upgrade is under way; nothing was changed")
	case next.Restored:
		e.addEvent(Event{Kind: EventSharedRestored, Backend: c.Member, Detail: fmt.Sprint(next.Revision)})
	case next.Revision != revision+1:
		return errors.New("another command has changed the shared configuration meanwhile; nothing was changed")
	default:
		e.addEvent(Event{Kind: EventShared, Detail: shortList(next.Changed), Reason: c.Reason, Cause: c.Cause})
	}
	// Store empty values as nil, which is what decoding a snapshot yields.
	if next.Values, next.Changed = maps.Clone(next.Values), append([]string(nil), next.Changed...); len(next.Values) == 0 {
		next.Values = nil
	}
	e.Shared = &next
	return nil
}

// replaceSettings puts a result of WithSettings into effect, for another major version. next may be nil.
func (e *edit) replaceSettings(next *Shared) {
	if next != nil {
		e.Shared = next
		e.addEvent(Event{Kind: EventShared, Detail: shortList(next.Changed), Cause: &cause.Cause{Code: cause.Upgrade}})
	}
}

// recordReversal records that an agent has reversed a local change of shared settings.
func (e *edit) recordReversal(b *Backend, c Command) error {
	e.addEvent(Event{Kind: EventSettingReversed, Backend: b.Name, Detail: shortList(c.Due)})
	return nil
}

// shortList joins the first names of a list, for an event.
func shortList(names []string) string {
	const limit = 10
	if len(names) > limit {
		names = append(slices.Clip(names[:limit]), "...")
	}
	return strings.Join(names, ", ")
}

// SharedStatus is an agent's report on the shared PostgreSQL settings.
type SharedStatus struct {
	Revision uint64      `json:"revision,omitempty"` // last revision that the agent has applied or rejected
	Rejected []Rejection `json:"rejected,omitempty"`
}

// Rejection names shared settings that an agent has undone on its server. It does not have their values,
// which may contain a secret. Only operators may see Error and Lacks.
type Rejection struct {
	Settings []string      `json:"settings"`
	Step     RejectionStep `json:"step"`
	Error    string        `json:"error,omitempty"` // the server's error, without the secret parts of the values
	Lacks    string        `json:"lacks,omitempty"` // describes the programs, libraries or files that the values name and the host lacks
}

// RejectionStep is the step that has failed with a shared value.
type RejectionStep string

// The steps that can fail.
const (
	RejectedValue RejectionStep = "value" // ALTER SYSTEM
	RejectedLogin RejectionStep = "login"
	RejectedStart RejectionStep = "start"
)

// String describes the rejection for operators.
func (r Rejection) String() string { return r.describe("the shared value") }

// Explain is like String, but adds the error and considers the cluster state. The rejected value is the host's own if the settings
// are no longer shared, and logical slots keep a server from starting with a lower wal_level.
func (r Rejection) Explain(s *State) string {
	_, values := s.Shared.Current()
	text := r.describe("its host's own value")
	if slices.ContainsFunc(r.Settings, func(name string) bool { _, shared := values[PostgresPrefix+name]; return shared }) {
		text = r.String()
	}
	slots := s.Logical.Names()
	lowersWALLevel := slices.Contains(r.Settings, "wal_level") && !strings.EqualFold(values[PostgresPrefix+"wal_level"], "logical")
	if len(slots) > 0 && r.Step == RejectedStart && lowersWALLevel {
		text += " (wal_level must be logical for the slots: " + shortList(slots) + ")"
	}
	if r.Lacks != "" {
		text += ", and its host lacks " + r.Lacks
	}
	if r.Error != "" {
		text += " (" + r.Error + ")"
	}
	return text
}

func (r Rejection) describe(value string) string {
	what := "does not accept"
	switch r.Step {
	case RejectedLogin:
		what = "refuses logins with"
	case RejectedStart:
		what = "does not start with"
	case RejectedValue:
	}
	return fmt.Sprintf("the server %s %s of %s", what, value, strings.Join(r.Settings, " or "))
}
