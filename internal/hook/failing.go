package hook

import (
	"fmt"
	"strings"
	"sync"
)

// failingAfter is the number of consecutive failed attempts after which a hook is failing. With the pauses between
// them, that takes at least 7 s. A hook is also failing as soon as an event is given up.
const failingAfter = 4

// failingProblem is the kind of the problem that reports the result of Dispatcher.Failing.
const failingProblem = "hook_failing"

// failingHooks holds the hooks that keep failing on this member. It is safe for concurrent use.
type failingHooks struct {
	// errors maps the key of a hook to the error with which it began to fail. Later errors are only logged, because
	// each change of the text would be an entry in the Raft log.
	errors sync.Map
}

func (f *failingHooks) add(key string, err error) { f.errors.LoadOrStore(key, err) }

func (f *failingHooks) clear(key string) { f.errors.Delete(key) }

// Failing names the hooks that keep failing on this member, with their errors. It returns "" if there are none. A
// hook stops failing when this member delivers an event or a test event to it, or when a reload removes it.
func (d *Dispatcher) Failing() string {
	var all []string
	for i, c := range *d.hooks.Load() {
		if err, ok := d.failing.errors.Load(c.Key()); ok {
			all = append(all, fmt.Sprintf("%s: %v", hookName(i), err))
		}
	}
	return strings.ToValidUTF8(strings.Join(strings.Fields(strings.Join(all, "; ")), " "), "")
}
