package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

const (
	runTimeout = 6 * time.Minute
	loopWait   = 10 * time.Second // Patroni's default
	// warmUp is how long both proxies run before the fault. HAProxy has then marked the standbys as down, and
	// pgproxy has seen two runs of the leader's loop, as they would have in production.
	warmUp = 2*loopWait + time.Second
	// settleTime is how long the clients keep writing to the new leader.
	settleTime = 3 * time.Second
)

// fault is a way to lose the leader h1.
type fault struct {
	name, what string
	inject     func(ctx context.Context, l *lab.Lab, h1 *lab.Member) error
	returns    bool // h1 may become the leader again
	// allowance is how long pgproxy may keep writing after HAProxy has stopped.
	allowance time.Duration
}

var faults = []fault{
	{name: "switchover", what: "Switchover", inject: func(ctx context.Context, _ *lab.Lab, h1 *lab.Member) error {
		_, err := h1.Call(ctx, http.MethodPost, "/switchover", `{"leader": "h1"}`)
		return err
	}},
	{name: "crash", what: "PostgreSQL killed", returns: true, inject: func(_ context.Context, _ *lab.Lab, h1 *lab.Member) error {
		return h1.KillServer()
	}},
	{name: "host", what: "Host lost", inject: func(_ context.Context, _ *lab.Lab, h1 *lab.Member) error { return h1.PowerOff() }},
	{name: "cut", what: "Primary cut off from etcd and the standbys", allowance: time.Second, inject: func(_ context.Context, l *lab.Lab, h1 *lab.Member) error {
		return errors.Join(h1.Net.CutFrom(l.Etcd, netlab.Both), h1.Net.CutFrom(l.Members[1].Net, netlab.Both), h1.Net.CutFrom(l.Members[2].Net, netlab.Both))
	}},
	{name: "frozen", what: "Patroni frozen", inject: func(_ context.Context, _ *lab.Lab, h1 *lab.Member) error {
		return h1.Patroni.Signal(syscall.SIGSTOP)
	}},
	{name: "killed", what: "Patroni killed", inject: func(_ context.Context, _ *lab.Lab, h1 *lab.Member) error { return h1.Patroni.Kill() }},
}

// result holds what the clients of both proxies experienced in one run.
type result struct{ pgproxy, haproxy lab.Account }

// run injects the fault into a new cluster, at a random point of Patroni's loop.
func (f fault) run(ctx context.Context, o lab.Options, logs bool) (r result, err error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	l, err := lab.Start(ctx, o)
	if err != nil {
		return r, err
	}
	defer func() {
		if logs || err != nil && !errors.Is(err, context.Canceled) {
			fmt.Fprint(os.Stderr, l.Logs(40))
		}
		err = errors.Join(err, l.Close())
	}()
	writers, err := startProxies(ctx, l)
	if err != nil {
		return r, err
	}
	select {
	case <-ctx.Done():
		return r, ctx.Err()
	case <-time.After(warmUp + rand.N(loopWait)):
	}
	if err := f.inject(ctx, l, l.Members[0]); err != nil {
		return r, err
	}
	candidates := l.Members[1:]
	if f.returns {
		candidates = l.Members
	}
	// A row that was acknowledged just before the fault may be recorded just after it.
	injected := time.Now().Add(time.Second)
	for _, w := range writers {
		if err := w.Await(ctx, injected, candidates...); err != nil {
			return r, err
		}
	}
	settled := time.Now().Add(settleTime)
	for _, w := range writers {
		if err := w.Await(ctx, settled, candidates...); err != nil {
			return r, err
		}
	}
	var leader *lab.Member
	if err := await.Poll(ctx, "there is a leader", func(ctx context.Context) (err error) {
		leader, err = lab.Leader(ctx, candidates...)
		return err
	}, await.Limit(runTimeout)); err != nil {
		return r, err
	}
	if r.pgproxy, err = writers[0].Account(ctx, leader); err != nil {
		return r, err
	}
	r.haproxy, err = writers[1].Account(ctx, leader)
	return r, err
}

// startProxies starts pgproxy with its defaults and HAProxy, and returns a Writer for each, in that order.
func startProxies(ctx context.Context, l *lab.Lab) (writers []*lab.Writer, err error) {
	pgproxy, err := l.AddProxy("pgproxy")
	if err != nil {
		return nil, err
	}
	haproxy, err := l.AddProxy("haproxy")
	if err != nil {
		return nil, err
	}
	if err := errors.Join(pgproxy.Configure(l.Failover(l.Members...)), pgproxy.StartPgproxy(), haproxy.StartHAProxy()); err != nil {
		return nil, err
	}
	for _, p := range []*lab.Proxy{pgproxy, haproxy} {
		w, err := l.StartWriter(ctx, p)
		if err != nil {
			return nil, err
		}
		writers = append(writers, w)
	}
	return writers, nil
}
