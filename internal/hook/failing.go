package hook

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// failingAfter is the number of consecutive failed attempts after which a hook is failing. With the pauses between
// them, that takes at least 7 s. A hook is also failing as soon as an event is given up.
const failingAfter = 4

// failingProblem is the kind of the problem that reports the result of Dispatcher.Failing.
const failingProblem = "hook_failing"

// failingHooks holds the hooks that keep failing on this member. It is safe for concurrent use.
type failingHooks struct {
	byKey sync.Map // maps the key of a hook to its failure
}

type failure struct {
	since time.Time
	err   error // of the last attempt
}

// add records a failed attempt, or a missing program.
func (f *failingHooks) add(key string, err error) {
	now := failure{since: time.Now(), err: err}
	if before, ok := f.byKey.Load(key); ok {
		now.since = before.(failure).since
	}
	f.byKey.Store(key, now)
}

func (f *failingHooks) clear(key string) { f.byKey.Delete(key) }

// Failing names the hooks that keep failing on this member, with their errors, and returns how long the first has
// done so. text is "" if there are none. A hook stops failing when this member delivers an event or a test event to
// it, or when a reload removes it.
func (d *Dispatcher) Failing() (text string, age time.Duration) {
	var all []string
	for i, c := range *d.hooks.Load() {
		if found, ok := d.failing.byKey.Load(c.Key()); ok {
			f := found.(failure)
			all, age = append(all, fmt.Sprintf("%s: %v", hookName(i), f.err)), max(age, time.Since(f.since))
		}
	}
	text = strings.Join(all, "; ")
	return strings.ToValidUTF8(text[:min(len(text), maxReason)], ""), age
}
