package hook

import (
	"context"
	"errors"
	"os/exec"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// kindTest is the kind of the event that Test sends. It is never in the outbox.
const kindTest cluster.NoticeKind = "test"

// Result is the outcome of a test event for one hook.
type Result struct {
	Hook string // such as on_event[0]
	Err  error
}

// Test makes one attempt to deliver a test event to each hook of this member, whichever events the hook has
// selected. It bypasses the outbox, and so needs no majority. by is the name of the operator. A hook that
// accepts the event no longer counts as failing, also for others, the dispatchers of the member's other clusters.
func (d *Dispatcher) Test(ctx context.Context, by string, others ...*Dispatcher) []Result {
	event := newEvent(d.deps.Name, cluster.Notice{Kind: kindTest, At: time.Now().UTC(), Member: d.deps.Member, Reason: "ordered by " + by})
	hooks := *d.hooks.Load()
	results := make([]Result, len(hooks))
	var calls sync.WaitGroup
	for i := range hooks {
		calls.Go(func() {
			c, err := &hooks[i], errNoProgram
			if c.installed() {
				err = c.deliver(d.watchingCertificate(ctx, hookName(i)), event)
			}
			if err == nil {
				d.failing.clear(c.Key())
				for _, other := range others {
					other.failing.clear(c.Key())
					other.certificates.Forget(hookName(i)) // d has the current result
				}
			}
			results[i] = Result{Hook: hookName(i), Err: err}
		})
	}
	calls.Wait()
	return results
}

// errNoProgram does not quote the name of the program, which may be a whole command line with a secret.
var errNoProgram = errors.New("the first item of command is not an executable program on this host")

// installed reports whether the hook is a webhook, or its program exists on this host.
func (c *Config) installed() bool {
	if len(c.Command) == 0 {
		return true
	}
	_, err := exec.LookPath(c.Command[0])
	return err == nil
}
