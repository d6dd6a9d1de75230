package cluster

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// MaxNotices is the maximum length of Outbox.Notices.
const MaxNotices = 256

// Outbox holds the notices that the hooks of on_event have yet to receive. It is immutable.
//
// No decision depends on the Outbox. A command that changes only the Outbox therefore keeps the epoch, so that
// it cannot invalidate a lease or a command with Expect.
type Outbox struct {
	Hooks   []Hook   `json:"hooks"`
	Last    uint64   `json:"last,omitempty"`    // number of the most recent notice
	Notices []Notice `json:"notices,omitempty"` // oldest first
	Open    []Notice `json:"open,omitempty"`    // notices of the problems that have not ended
}

// Hook is a receiver of notices.
type Hook struct {
	Key     string   `json:"key"`     // digest of the command or URL
	Members []string `json:"members"` // sorted names of the members whose files list the hook; never empty
	Done    uint64   `json:"done"`    // number of the last notice that needs no further delivery
}

// NoticeKind is the kind of a Notice, as on_event names it.
type NoticeKind string

// The kinds of notices.
const (
	NoticeFailover    NoticeKind = "failover"
	NoticeSwitchover  NoticeKind = "switchover"
	NoticeOutage      NoticeKind = "outage"
	NoticeOutageOver  NoticeKind = "outage_over"
	NoticeProblem     NoticeKind = "problem"
	NoticeProblemOver NoticeKind = "problem_over"
)

// Notice is an event for the hooks. Unlike an Event, it is kept until it has been delivered, and it describes
// a result instead of a step.
type Notice struct {
	Number  uint64       `json:"number,omitempty"`
	Kind    NoticeKind   `json:"kind,omitempty"`
	At      time.Time    `json:"at,omitzero"`
	Since   time.Time    `json:"since,omitzero"`    // start of the outage, the problem or the interruption of writes
	Backend string       `json:"backend,omitempty"` // affected backend, or the new primary
	Member  string       `json:"member,omitempty"`
	Problem string       `json:"problem,omitempty"` // kind of the problem, as pgproxy status names it
	Reason  string       `json:"reason,omitempty"`
	Cause   *cause.Cause `json:"cause,omitempty"` // takes the place of Reason
	From    string       `json:"from,omitempty"`  // previous primary
	// Timeline is the timeline of the new primary. SystemID is set only if that timeline is new, in which case
	// the two identify the change for every observer of the servers.
	Timeline uint32 `json:"timeline,omitempty"`
	SystemID uint64 `json:"system_id,omitempty"`
	Order    *Order `json:"order,omitempty"` // see Change.Order; requires Release160
}

// SameProblem reports whether two notices concern the same problem.
func (n Notice) SameProblem(other Notice) bool {
	return n.Problem == other.Problem && n.Backend == other.Backend && n.Member == other.Member
}

// OutboxChange is the argument of KindOutbox. Applying it twice has the same effect as applying it once.
type OutboxChange struct {
	// Keys replaces the hooks of Member, unless Member is empty. A new hook receives only later notices.
	Member string   `json:"member,omitempty"`
	Keys   []string `json:"keys,omitempty"`
	// Done is the number up to which the hook with the key Hook has received the notices.
	Hook string `json:"hook,omitempty"`
	Done uint64 `json:"done,omitempty"`
	// Began and Ended are the problems that the leader has seen appear and disappear.
	Began []Notice `json:"began,omitempty"`
	Ended []Notice `json:"ended,omitempty"`
}

// Hook returns the hook with the given key, or nil. o may be nil.
func (o *Outbox) Hook(key string) *Hook {
	if o == nil {
		return nil
	}
	if i := slices.IndexFunc(o.Hooks, func(h Hook) bool { return h.Key == key }); i >= 0 {
		return &o.Hooks[i]
	}
	return nil
}

// editable returns a copy of o whose lists may be modified. o may be nil.
func (o *Outbox) editable() *Outbox {
	if o == nil {
		return new(Outbox)
	}
	return &Outbox{Hooks: slices.Clone(o.Hooks), Last: o.Last, Notices: slices.Clone(o.Notices), Open: slices.Clone(o.Open)}
}

// add numbers and appends a notice. It drops the oldest one if the list is full.
func (o *Outbox) add(n Notice, kind NoticeKind, at time.Time) Notice {
	o.Last++
	n.Number, n.Kind, n.At = o.Last, kind, at
	o.Notices = append(o.Notices, n)
	o.Notices = o.Notices[max(0, len(o.Notices)-MaxNotices):]
	return n
}

// setHooks replaces the hooks of one member.
func (o *Outbox) setHooks(member string, keys []string) {
	for _, key := range keys {
		if o.Hook(key) == nil {
			o.Hooks = append(o.Hooks, Hook{Key: key, Done: o.Last})
		}
	}
	for i := range o.Hooks {
		h := &o.Hooks[i]
		h.Members = slices.DeleteFunc(slices.Clone(h.Members), func(m string) bool { return m == member })
		if slices.Contains(keys, h.Key) {
			h.Members = append(h.Members, member)
			slices.Sort(h.Members)
		}
	}
	o.Hooks = slices.DeleteFunc(o.Hooks, func(h Hook) bool { return len(h.Members) == 0 })
}

// recordProblems adds a notice for each problem that begins or ends, unless it has one already.
func (o *Outbox) recordProblems(began, ended []Notice, at time.Time) {
	for _, p := range ended {
		if i := slices.IndexFunc(o.Open, p.SameProblem); i >= 0 {
			o.add(o.Open[i], NoticeProblemOver, at)
			o.Open = slices.Delete(o.Open, i, i+1)
		}
	}
	for _, p := range began {
		if !slices.ContainsFunc(o.Open, p.SameProblem) {
			p.Since = p.Since.UTC().Round(0)
			o.Open = append(o.Open, o.add(p, NoticeProblem, at))
		}
	}
}

// changeOutbox applies a command of KindOutbox. It drops the notices that every hook has received, and the
// whole Outbox if no hook remains.
func (e *edit) changeOutbox(c Command) error {
	change := c.Outbox
	if change == nil {
		return errors.New("the command describes no change")
	}
	o := e.Outbox.editable()
	if change.Member != "" {
		o.setHooks(change.Member, change.Keys)
	}
	if h := o.Hook(change.Hook); h != nil {
		h.Done = max(h.Done, min(change.Done, o.Last))
	}
	o.recordProblems(change.Began, change.Ended, e.at)
	if len(o.Hooks) == 0 {
		e.Outbox = nil
		return nil
	}
	slowest := slices.MinFunc(o.Hooks, func(a, b Hook) int { return cmp.Compare(a.Done, b.Done) })
	o.Notices = slices.DeleteFunc(o.Notices, func(n Notice) bool { return n.Number <= slowest.Done })
	e.Outbox = o
	return nil
}

// recordNotices compares the new State with the previous one, and adds the notices for a new primary and for
// the start or end of an outage. They are thus committed together with the change that they describe.
func (e *edit) recordNotices(before *State) {
	if e.Outbox == nil {
		return
	}
	add := func(kind NoticeKind, n Notice) {
		e.Outbox = e.Outbox.editable()
		e.Outbox.add(n, kind, e.at)
	}
	from := before.LastPrimary()
	if n := len(before.PrimaryTerms); from == "" && n > 0 && e.Timeline != before.Timeline {
		// The last primary has been removed from the backends, as happens when Patroni no longer lists it. On the
		// same timeline, the new primary is that server again, possibly under another name.
		from = before.PrimaryTerms[n-1].Backend
	}
	if from != "" && e.Primary != "" && e.Primary != from {
		add(e.primaryNotice(before, from))
	}
	outage := func(o *Outage, why *cause.Cause) Notice {
		n := Notice{Backend: e.LastPrimary(), Since: o.Since}
		n.Reason, n.Cause = e.stored(why)
		return n
	}
	switch was, is := before.Outage, e.Outage; {
	case was == nil && is != nil:
		add(NoticeOutage, outage(is, is.Latest()))
	case was != nil && is == nil:
		add(NoticeOutageOver, outage(was, was.first()))
	}
}

// primaryNotice describes a change of the primary. A change that another tool has made counts as a failover,
// because pgproxy cannot tell whether it was planned.
func (e *edit) primaryNotice(before *State, from string) (NoticeKind, Notice) {
	n := Notice{Backend: e.Primary, From: from, Timeline: e.Timeline}
	if e.Timeline > before.Timeline {
		n.SystemID = e.SystemID
	}
	if c := e.LastChange(); c != nil && c.To == e.Primary {
		if n.Reason, n.Cause, n.Order = c.Reason, c.Cause, c.Order; c.NoWrites > 0 {
			n.Since = e.at.Add(-c.NoWrites)
		}
	}
	if o := before.Operation; o != nil && o.Kind == Switchover {
		return NoticeSwitchover, n
	}
	return NoticeFailover, n
}
