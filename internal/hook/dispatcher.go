package hook

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// tick is how often the leader looks for problems, and how soon a failed proposal is repeated.
const tick = time.Second

// Cluster is the replicated cluster state. *watchdog.Watchdog implements it.
type Cluster interface {
	Ready() <-chan struct{}
	State() *cluster.State
	Changed() <-chan struct{}
	Leading() (term uint64, since time.Time, ok bool)
	Propose(context.Context, cluster.Command) (cluster.State, error)
}

// Members is the leader's view of the members.
type Members struct {
	Leader  string          // empty if this member cannot reach a leader
	Running map[string]bool // has an entry for every member
}

// Deps connects a Dispatcher to the rest of the member.
type Deps struct {
	Name    string // name of the cluster
	Member  string
	Cluster Cluster
	Members func(context.Context) Members
	// Problems returns the problems that pgproxy status reports now. It is called only on the leader.
	Problems func(context.Context) ([]cluster.Notice, error)
	// Brief shortens the reason of an event.
	Brief      func(string) string
	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// Dispatcher runs the hooks of one cluster on one member.
type Dispatcher struct {
	certificates certfile.Watch // certificates of webhooks that are about to expire, by the name of the hook

	deps       Deps
	hooks      atomic.Pointer[[]Config]
	configured notify.Notifier // notified when hooks changes
	deliveries *prometheus.CounterVec
	failing    failingHooks

	// Only the goroutine that calls Run uses the remaining fields.
	problems problemTracker
	failures logthrottle.Throttle
}

// These are the values of the label outcome.
const (
	outcomeDelivered = "delivered"
	outcomeRetried   = "retried"
	outcomeGivenUp   = "given_up"
)

// New returns a Dispatcher for validated hooks.
func New(hooks []Config, deps Deps) (*Dispatcher, error) {
	d := &Dispatcher{deps: deps, deliveries: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pgproxy", Name: "event_deliveries_total",
		Help: "Number of attempts to deliver an event to an entry of on_event, by outcome: delivered, retried or given_up.",
	}, []string{"hook", "outcome"})}
	d.Configure(hooks)
	return d, deps.Registerer.Register(d.deliveries)
}

// Configure replaces the hooks. A hook whose Key is unchanged keeps its undelivered events.
func (d *Dispatcher) Configure(hooks []Config) {
	for i := range hooks {
		for _, outcome := range []string{outcomeDelivered, outcomeRetried, outcomeGivenUp} {
			d.deliveries.WithLabelValues(hookName(i), outcome) // export the counter with the value 0
		}
	}
	d.hooks.Store(&hooks)
	d.certificates.Reset()
	d.configured.Notify()
}

// hookName names a hook in the log and in metrics. Its command or URL may be secret.
func hookName(index int) string { return fmt.Sprintf("on_event[%d]", index) }

// Run delivers events until ctx is canceled. It never fails.
func (d *Dispatcher) Run(ctx context.Context) error {
	select {
	case <-d.deps.Cluster.Ready(): // an earlier state may list events that have long been delivered
	case <-ctx.Done():
		return nil
	}
	var running sync.WaitGroup
	defer running.Wait()
	senders := make(map[string]context.CancelFunc)
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		configured, changed := d.configured.Next(), d.deps.Cluster.Changed()
		keys := d.updateSenders(ctx, senders, &running)
		d.publish(ctx, keys)
		select {
		case <-ctx.Done():
			return nil
		case <-configured:
		case <-changed:
		case <-ticker.C:
			d.lead(ctx)
		}
	}
}

// updateSenders starts a sender for each new hook and stops those of removed hooks. It returns the hooks' keys.
func (d *Dispatcher) updateSenders(ctx context.Context, senders map[string]context.CancelFunc, running *sync.WaitGroup) (keys []string) {
	for _, c := range *d.hooks.Load() {
		key := c.Key()
		if !c.installed() { // Leave the events to a member that has the program, if there is one.
			if d.deliveredElsewhere(key) {
				d.failing.clear(key)
			} else {
				d.failing.add(key, errNoProgram)
			}
			continue
		}
		if keys = append(keys, key); senders[key] == nil {
			d.failing.clear(key)
			var own context.Context
			own, senders[key] = context.WithCancel(ctx)
			running.Go(func() { (&sender{dispatcher: d, key: key}).run(own) })
		}
	}
	for key, stop := range senders {
		if !slices.Contains(keys, key) {
			stop()
			delete(senders, key)
			d.failing.clear(key)
		}
	}
	return keys
}

// deliveredElsewhere reports whether another member has recorded the hook.
func (d *Dispatcher) deliveredElsewhere(key string) bool {
	o := d.deps.Cluster.State().Outbox
	return o != nil && slices.ContainsFunc(o.Hooks, func(h cluster.Hook) bool {
		return h.Key == key && slices.ContainsFunc(h.Members, func(name string) bool { return name != d.deps.Member })
	})
}

// publish records this member's hooks in the cluster state, unless it has them already.
func (d *Dispatcher) publish(ctx context.Context, keys []string) {
	var recorded []string
	if o := d.deps.Cluster.State().Outbox; o != nil {
		for _, h := range o.Hooks {
			if slices.Contains(h.Members, d.deps.Member) {
				recorded = append(recorded, h.Key)
			}
		}
	}
	if slices.Equal(slices.Sorted(slices.Values(keys)), slices.Sorted(slices.Values(recorded))) {
		return
	}
	err := d.propose(ctx, cluster.OutboxChange{Member: d.deps.Member, Keys: keys})
	if err == nil {
		d.deps.Logger.Info("on_event: the hooks are in effect", "hooks", len(keys))
	} else if ctx.Err() == nil && d.failures.Count(err.Error()) > 0 {
		d.deps.Logger.Warn("on_event: the hooks are not in effect yet, retrying", "error", err)
	}
}

// lead performs the leader's tasks: it records the problems that have begun or ended, and drops the hooks of
// removed members. The next tick repeats a proposal that fails.
func (d *Dispatcher) lead(ctx context.Context) {
	o := d.deps.Cluster.State().Outbox
	if _, _, leading := d.deps.Cluster.Leading(); !leading || o == nil {
		d.problems = problemTracker{}
		return
	}
	var change cluster.OutboxChange
	if current, err := d.deps.Problems(ctx); err == nil {
		change.Began, change.Ended = d.problems.observe(o.Open, current, time.Now())
	}
	members := d.deps.Members(ctx)
	for _, h := range o.Hooks {
		for _, name := range h.Members {
			if _, exists := members.Running[name]; !exists && members.Leader != "" {
				change.Member = name
			}
		}
	}
	if change.Member != "" || len(change.Began)+len(change.Ended) > 0 {
		_ = d.propose(ctx, change)
	}
}

func (d *Dispatcher) propose(ctx context.Context, change cluster.OutboxChange) error {
	c := cluster.Command{Kind: cluster.KindOutbox, At: time.Now(), Outbox: &change}
	_, err := d.deps.Cluster.Propose(ctx, c)
	return err
}
