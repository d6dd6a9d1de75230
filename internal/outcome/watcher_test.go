package outcome

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// world simulates the environment of a Watcher. Its server can fail or hang at one step of the probe.
type world struct {
	sync.Mutex
	state   cluster.State
	noLease bool
	traffic Traffic
	writing bool // clients complete writes all the time
	step    cluster.WriteStep
	err     error // error of the step; nil makes the step hang
	probes  int
}

func (w *world) set(change func()) {
	w.Lock()
	defer w.Unlock()
	change()
}

func (w *world) probe(ctx context.Context, _ cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error {
	w.set(func() { w.probes++ })
	for _, step := range []cluster.WriteStep{cluster.StepLogin, cluster.StepWrite, cluster.StepCommit} {
		reached(step, 0)
		for {
			var fails bool
			var err error
			w.set(func() { fails, err = w.step == step, w.err })
			if !fails {
				break
			}
			if err != nil {
				return err
			}
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(10 * time.Millisecond):
			}
		}
	}
	return nil
}

// observe runs a test with a Watcher that has been running for a minute.
func observe(t *testing.T, test func(*testing.T, *world, *Watcher)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{state: cluster.State{Primary: "h1", Timeline: 1, Backends: []cluster.Backend{{Name: "h1", Status: cluster.StatusUp}}}}
		watcher := New(Deps{
			State:  func() (s *cluster.State) { w.set(func() { s = new(w.state) }); return s },
			Leased: func(string) (lease, usable bool) { w.set(func() { lease = !w.noLease }); return lease, lease },
			Traffic: func(time.Duration) (traffic Traffic) {
				w.set(func() {
					if w.writing {
						w.traffic.Writes++
						w.traffic.OnPrimary++
					}
					traffic = w.traffic
				})
				return traffic
			},
			Suspect: func(string) bool { return false }, Responds: func(string) bool { return true },
			Probe: w.probe, Changed: func() {}, Logger: slog.New(slog.DiscardHandler),
		})
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { _ = watcher.Run(ctx) })
		pass(time.Minute)
		test(t, w, watcher)
	})
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func near(got, want time.Duration) bool { return (got - want).Abs() <= 2*tick }

func TestIdleMemberDoesNotProbe(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		if o := watcher.Outcome(); w.probes != 0 || o.Failure != nil {
			t.Errorf("%d probes, failure %+v", w.probes, o.Failure)
		}
	})
}

func TestClientErrorsEstablishNothing(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		for range 600 {
			w.set(func() { w.traffic.Errors += 1000 })
			pass(100 * time.Millisecond)
		}
		if o := watcher.Outcome(); o.Failure != nil || o.Committed == 0 || w.probes > 30 {
			t.Errorf("after a minute of errors: %d probes, %+v", w.probes, o)
		}
	})
}

func TestLongStatementCausesFewProbes(t *testing.T) {
	observe(t, func(t *testing.T, w *world, _ *Watcher) {
		w.set(func() { w.traffic.Oldest, w.traffic.Newest = time.Now(), time.Now() })
		if pass(time.Minute); w.probes < 2 || w.probes > 6 {
			t.Errorf("%d probes in a minute", w.probes)
		}
	})
}

func TestFailureSpansFromLastSignToFirstCommit(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		began := time.Now()
		w.set(func() { w.step = cluster.StepCommit })
		pass(slowStatement)
		w.set(func() { w.traffic.Oldest, w.traffic.Newest = began, began })
		if pass(2 * time.Second); watcher.Outcome().Failure != nil {
			t.Error("a commit that is only slow is a failure")
		}
		pass(17 * time.Second)
		if f := watcher.Outcome().Failing(); f == nil || f.Step != cluster.StepCommit || !f.Hangs || f.Storage || !near(f.Worked, 20*time.Second) || w.probes != 1 {
			t.Errorf("after 20 s: %+v, %d probes", f, w.probes)
		}
		w.set(func() { w.step, w.traffic = "", Traffic{} })
		pass(5 * time.Second)
		if f := watcher.Outcome().Failure; !near(f.Worked-f.Ended, 20*time.Second) {
			t.Errorf("afterwards: %+v", f)
		}
	})
}

func TestFailedVerificationIsReported(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		w.set(func() {
			w.step, w.err, w.traffic.Errors = cluster.StepLogin, &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}, 1
		})
		if pass(20 * time.Second); !watcher.Outcome().Failing().Certificate {
			t.Errorf("the failure is %+v, want Certificate", watcher.Outcome().Failing())
		}
	})
}

func TestVerdictOfProbeErrors(t *testing.T) {
	for _, c := range []struct {
		name             string
		step             cluster.WriteStep
		err              *pgconn.PgError
		writing          bool
		failing, storage bool
	}{
		{"full disk", cluster.StepWrite, &pgconn.PgError{Code: "53100"}, true, true, true},
		{"read-only file system", cluster.StepWrite, &pgconn.PgError{Code: "42501", File: "fd.c"}, false, true, true},
		{"missing privilege", cluster.StepWrite, &pgconn.PgError{Code: "42501", File: "aclchk.c"}, false, true, false},
		{"I/O error", cluster.StepCommit, &pgconn.PgError{Code: "58030"}, false, true, true},
		{"lock", cluster.StepWrite, &pgconn.PgError{Code: "55P03"}, false, true, false},
		{"out of memory", cluster.StepWrite, &pgconn.PgError{Code: "53200"}, false, true, false},
		{"no connection left", cluster.StepLogin, &pgconn.PgError{Code: "53300"}, false, true, false},
		{"no connection left, clients write", cluster.StepLogin, &pgconn.PgError{Code: "53300"}, true, false, false},
		{"slow login, clients write", cluster.StepLogin, nil, true, false, false},
		{"commit hangs, clients write", cluster.StepCommit, nil, true, true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			observe(t, func(t *testing.T, w *world, watcher *Watcher) {
				w.set(func() {
					if w.step, w.writing, w.traffic.Errors = c.step, c.writing, 1; c.err != nil {
						w.err = c.err
					}
				})
				pass(20 * time.Second)
				if f := watcher.Outcome().Failing(); (f != nil) != c.failing || f != nil && f.Storage != c.storage {
					t.Errorf("failure %+v, want failing %t, storage %t", f, c.failing, c.storage)
				}
			})
		})
	}
}

func TestProbeWithoutVerdictProvesNothing(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		w.set(func() { w.step, w.err, w.traffic.Errors = cluster.StepLogin, cluster.ErrNoVerdict, 1 })
		pass(5 * time.Second)
		if o := watcher.Outcome(); o.Failure != nil || !o.Assumed {
			t.Errorf("%+v", o)
		}
	})
}

func TestProbesOfFormerPrimaryDoNotCount(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		w.set(func() { w.step, w.err, w.traffic.Errors = cluster.StepWrite, &pgconn.PgError{Code: "53100"}, 1 })
		pass(20 * time.Second)
		w.set(func() { w.state.Timeline = 2 })
		pass(2 * time.Second)
		if f := watcher.Outcome().Failing(); f.Timeline != 2 || f.Probed > 2*time.Second || !near(f.Worked, 22*time.Second) {
			t.Errorf("%+v", f)
		}
	})
}

func TestLostLeaseEndsWithCommit(t *testing.T) {
	observe(t, func(t *testing.T, w *world, watcher *Watcher) {
		w.set(func() { w.noLease = true })
		pass(30 * time.Second)
		if f := watcher.Outcome().Failing(); f == nil || f.Step != cluster.StepNoLease || w.probes != 0 {
			t.Errorf("without a lease: %+v, %d probes", f, w.probes)
		}
		w.set(func() { w.noLease = false })
		pass(time.Second)
		if o := watcher.Outcome(); o.Failing() != nil || w.probes != 1 || !near(o.Failure.Worked-o.Failure.Ended, 30*time.Second) {
			t.Errorf("with a lease again: %+v, %d probes", o.Failure, w.probes)
		}
	})
}

func TestPauseFailsOnceClientsAreRefused(t *testing.T) {
	for _, announced := range []bool{false, true} {
		observe(t, func(t *testing.T, w *world, watcher *Watcher) {
			pause := &cluster.Pause{}
			if announced {
				pause.Until = time.Now().Add(time.Hour)
			}
			w.set(func() { w.state.Paused, w.traffic.Oldest, w.traffic.Newest = pause, time.Now(), time.Now() })
			if pass(30 * time.Second); watcher.Outcome().Failure != nil {
				t.Error("clients only wait, and that is a failure")
			}
			w.set(func() { w.traffic.Refused++ })
			pass(time.Second)
			if f := watcher.Outcome().Failing(); (f == nil) != announced || f != nil && !near(f.Worked, 31*time.Second) || w.probes != 0 {
				t.Errorf("with --for %t: %+v, %d probes", announced, f, w.probes)
			}
		})
	}
}
