package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestProbeReady(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), f.config)
		m.next()
		o := m.Observations()["h1"]
		if !o.Alive || !o.Ready || o.Err != nil || o.Failures != 0 {
			t.Fatalf("%+v", o)
		}
		if o.Role != cluster.RolePrimary || o.Timeline != 2 || o.SystemID != 77 || o.LSN != 0x3000100 || o.Address != "h:1" || o.SyncNames != "ANY 1 (h2, h3)" || o.Slots != 97 || !slices.Equal(o.KeepsLog, []cluster.Slot{{Name: "archive", Restart: 0x3000000, Active: true}}) || o.FreeSlots != 2 {
			t.Errorf("%+v", o)
		}
		begin := time.Now()
		m.next()
		if d := time.Since(begin); d != time.Second {
			t.Errorf("the next probe came after %v, want the interval", d)
		}
		if s := m.Stats("h1"); s.Total == 0 || s.Success != s.Total || s.Retry != 0 {
			t.Errorf("%+v", s)
		}
	})
}

// TestNoDescriptorLeft checks that a member without free file descriptors reports no server as lost, and
// relies on its existing connection.
func TestNoDescriptorLeft(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		var none atomic.Bool
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), func(backend string) (*pgconn.Config, error) {
			cfg, err := f.config(backend)
			dial := cfg.DialFunc
			cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
				if none.Load() {
					return nil, &net.OpError{Op: "dial", Net: network, Err: os.NewSyscallError("socket", syscall.EMFILE)}
				}
				return dial(ctx, network, address)
			}
			return cfg, err
		})
		m.next()
		none.Store(true)
		if o, err := m.ProbeLogin(t.Context(), "h1"); err != nil || !o.Ready {
			t.Errorf("on the connection that is kept: %+v, %v", o, err)
		}
		f.hangUp()
		pass(10 * time.Second)
		if o := m.Observations()["h1"]; !o.Alive || o.Failures != 0 {
			t.Errorf("without a connection: %+v", o)
		}
		if told := m.ProbeResults(); len(told) != 0 {
			t.Errorf("the leader is told %+v", told)
		}
		none.Store(false)
		pass(2 * time.Second)
		if o := m.Observations()["h1"]; !o.Ready {
			t.Errorf("afterwards: %+v", o)
		}
		if e := m.ProbeResults()[0].Evidence; e.Unanswered != 0 || e.Unacknowledged != 0 || e.NoLogin != 0 {
			t.Errorf("afterwards: %+v", e)
		}
	})
}

// TestProbeErrors checks that a server counts as alive only if it responds, even with an error, and that a
// silent server is detected after the timeout.
func TestProbeErrors(t *testing.T) {
	short := primaryRows()
	short[0] = short[0][:3]
	for _, c := range []struct {
		name  string
		serve func(*pgproto3.Backend)
		alive bool
		after time.Duration
	}{
		{"refused", nil, false, 0},
		{"starting up", refuse("57P03"), true, 0},
		{"too many connections", refuse("53300"), true, 0},
		{"hangs", hang, false, time.Second},
		{"closes", func(*pgproto3.Backend) {}, false, 0},
		{"hangs after the login", func(b *pgproto3.Backend) {
			b.Send(&pgproto3.AuthenticationOk{})
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			if b.Flush() == nil {
				hang(b)
			}
		}, false, time.Second},
		{"talks nonsense", answer(short...), false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				var f fakeServer
				f.be(c.serve)
				begin := time.Now()
				m := watch(t, Default(), f.config)
				m.next()
				o := m.Observations()["h1"]
				if o.Ready || o.Err == nil || o.Alive != c.alive {
					t.Errorf("%+v", o)
				}
				if o.Refused != (c.serve == nil) {
					t.Errorf("refused %t", o.Refused)
				}
				if want := map[bool]int{false: 1}[c.alive]; o.Failures != want {
					t.Errorf("%d failures, want %d", o.Failures, want)
				}
				if d := time.Since(begin); d != c.after {
					t.Errorf("known after %v, want %v", d, c.after)
				}
			})
		})
	}
}

// TestEvidence checks the evidence that a member reports about an unresponsive server.
func TestEvidence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), f.config)
		t.Cleanup(f.wake)
		m.next()
		evidence := func() cluster.Evidence {
			t.Helper()
			s := m.ProbeResults()
			if len(s) != 1 {
				t.Fatalf("%+v", s)
			}
			return s[0].Evidence
		}
		if e := evidence(); e != (cluster.Evidence{Answered: 1}) {
			t.Errorf("it answers: %+v", e)
		}
		f.deaf.Store(true)
		pass(4 * time.Second)
		if e := evidence(); e != (cluster.Evidence{Answered: 4 * time.Second, Unanswered: 3 * time.Second}) {
			t.Errorf("it does not answer: %+v", e)
		}
		if o := m.Observations()["h1"]; o.Alive || o.Failures < 2 {
			t.Errorf("it does not answer: %+v", o)
		}
		f.deaf.Store(false)
		f.wake()
		f.frozen.Store(true)
		if _, err := m.ProbeLogin(t.Context(), "h1"); err != nil {
			t.Fatal(err)
		}
		pass(12*time.Second + 500*time.Millisecond) // end between two probes
		if e := evidence(); e.Unanswered != 0 || e.Answered > time.Second || e.NoLogin < 11*time.Second {
			t.Errorf("old sessions go on: %+v", e)
		}
		if o := m.Observations()["h1"]; o.Alive {
			t.Errorf("old sessions go on: %+v", o)
		}
		f.frozen.Store(false)
		pass(12 * time.Second) // the pending login times out
		if e := evidence(); e.NoLogin != 0 || !m.Observations()["h1"].Ready {
			t.Errorf("clients can log in again: %+v, %+v", e, m.Observations()["h1"])
		}
		f.be(nil)
		f.hangUp()
		pass(3*time.Second + time.Millisecond)
		if e := evidence(); e.Unanswered < 2900*time.Millisecond || e.Unacknowledged != 0 || e.NoLogin != 0 {
			t.Errorf("refused: %+v", e)
		}
	})
}

// TestRetries checks that retries are a fifth of an interval apart, that other probes are one interval apart,
// and that a recovery resets the failure count.
func TestRetries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		begin := time.Now()
		m := watch(t, Config{Interval: time.Second, Timeout: time.Second, Retries: 2}, f.config)
		want := func(failures int, at time.Duration) {
			t.Helper()
			m.next()
			if o := m.Observations()["h1"]; o.Failures != failures || time.Since(begin) != at {
				t.Errorf("%d failures at %v, want %d at %v", o.Failures, time.Since(begin), failures, at)
			}
		}
		want(1, 0)
		want(2, 200*time.Millisecond)
		want(3, 400*time.Millisecond)
		want(4, 1400*time.Millisecond)
		f.be(answer(primaryRows()...))
		want(0, 2400*time.Millisecond)
		synctest.Wait()
		s := m.Stats("h1")
		if s.Total != 3 || s.Success != 1 || s.Fail != 2 || s.Retry != 2 || s.MaxRetry != 2 || s.AverageRetry() != 2.0/3 {
			t.Errorf("%+v", s)
		}
		if s.MaxDuration != 400*time.Millisecond || s.MinDuration != 0 || s.LastSuccess.Sub(s.LastFail) != time.Second || s.Last != s.LastSuccess {
			t.Errorf("%+v", s)
		}
	})
}

// TestRequestProbe checks that a request triggers an immediate probe, and that a thousand requests cause at
// most one probe per minProbeGap.
func TestRequestProbe(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(answer(primaryRows()...))
		m := watch(t, Config{Interval: time.Hour, Timeout: time.Second}, f.config)
		m.next()
		pass(time.Minute)
		begin := time.Now()
		m.RequestProbe("h1")
		m.RequestProbe("nobody")
		m.next()
		if d := time.Since(begin); d != 0 {
			t.Errorf("probed after %v", d)
		}
		synctest.Wait() // the statistics are updated after the result is published
		before := m.Stats("h1").Total
		for range 1000 {
			m.RequestProbe("h1")
			pass(time.Millisecond)
		}
		synctest.Wait()
		if n := m.Stats("h1").Total - before; n < 18 || n > 20 {
			t.Errorf("%d probes in a second of requests, want one each %v", n, minProbeGap)
		}
	})
}

// TestRequestProbeWhileProbing checks that a request during a probe causes another probe, because the first
// may predate the failure.
func TestRequestProbeWhileProbing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(hang)
		m := watch(t, Config{Interval: time.Hour, Timeout: time.Second}, f.config)
		synctest.Wait()
		m.RequestProbe("h1")
		m.next()
		m.next()
		if n := f.dials.Load(); n != 2 {
			t.Errorf("%d probes, want 2", n)
		}
	})
}

// TestProbe checks that Probe returns the result of a probe sent after the call, even if another is in
// progress, and that concurrent callers share a probe.
func TestProbe(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(hang)
		m := watch(t, Config{Interval: time.Hour, Timeout: time.Second, Retries: 0}, f.config)
		pass(400 * time.Millisecond)
		f.be(answer(primaryRows()...))
		begin := time.Now()
		looks := make(chan cluster.Observation)
		for range 10 {
			go func() {
				o, err := m.Probe(t.Context(), "h1")
				if err != nil {
					t.Error(err)
				}
				looks <- o
			}()
		}
		for range 10 {
			if o := <-looks; !o.Ready || o.At.Before(begin) {
				t.Errorf("%+v", o)
			}
		}
		// One probe serves the callers that arrived before it was sent, and another serves the rest.
		if d, n := time.Since(begin), f.dials.Load(); d > minProbeGap || n > 3 {
			t.Errorf("after %v with %d probes", d, n-1)
		}
		// The late result of the first probe must be ignored.
		pass(time.Second)
		if o := m.Observations()["h1"]; !o.Ready {
			t.Errorf("%+v", o)
		}
	})
}

// TestProbeEnds checks that Probe returns even if the server hangs or the Monitor has stopped.
func TestProbeEnds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(hang)
		m := watch(t, Config{Interval: time.Hour, Timeout: time.Second}, f.config)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := m.Probe(ctx, "h1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the end of the time", err)
		}
		if _, err := m.Probe(t.Context(), "nobody"); err == nil {
			t.Error("a backend that nobody knows was probed")
		}
		begin := time.Now()
		o, err := m.Probe(t.Context(), "h1")
		if err != nil || o.Alive || time.Since(begin) < time.Second {
			t.Errorf("%+v, %v after %v", o, err, time.Since(begin))
		}
		p := newProber(Target{Name: "h1"}, &m.cfg, nil, slog.New(slog.DiscardHandler), nil, m.members)
		stopped := &Monitor{}
		stopped.probers.Store(&map[string]*prober{"h1": p})
		ended, end := context.WithCancel(t.Context())
		end()
		p.run(ended)
		if _, err := stopped.Probe(t.Context(), "h1"); err == nil {
			t.Error("a Monitor that has stopped has probed")
		}
	})
}

// TestProbeResults checks that the results contain ages instead of timestamps, the error text, and whether
// the backend was ever alive.
func TestProbeResults(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		f.be(hang) // keep the first probe from finishing before the clock advances
		m := watch(t, Config{Interval: time.Hour, Timeout: time.Second, Retries: 0}, f.config)
		synctest.Wait()
		if s := m.ProbeResults(); len(s) != 0 {
			t.Errorf("not probed yet: %+v", s)
		}
		pass(time.Minute)
		f.be(nil)
		look := func() cluster.ProbeResult {
			t.Helper()
			pass(time.Minute)
			if _, err := m.Probe(t.Context(), "h1"); err != nil {
				t.Fatal(err)
			}
			pass(time.Minute)
			s := m.ProbeResults()
			if len(s) != 1 || s[0].Age != time.Minute {
				t.Fatalf("%+v", s)
			}
			return s[0]
		}
		if s := look(); s.Seen || s.Alive || !s.Refused || s.Failures == 0 || s.Error == "" {
			t.Errorf("refused: %+v", s)
		}
		f.be(answer(primaryRows()...))
		if s := look(); !s.Seen || !s.Ready || s.Role != cluster.RolePrimary || s.SyncNames == "" || s.Error != "" {
			t.Errorf("ready: %+v", s)
		}
		f.be(hang)
		if s := look(); !s.Seen || s.Alive || s.Refused || s.Took != time.Second || s.Failures != 1 || s.LSN == 0 || s.Timeline == 0 {
			t.Errorf("hung: %+v", s)
		}
	})
}

// TestSkipped checks that a local problem does not count as a failure of the backend.
func TestSkipped(t *testing.T) {
	bubble(t, func(t *testing.T) {
		conn := func(string) (*pgconn.Config, error) { return nil, errors.New("no password file") }
		m := watch(t, Default(), conn)
		m.next()
		m.next()
		synctest.Wait()
		if o := m.Observations()["h1"]; o.Failures != 0 || o.Ready || o.Err == nil {
			t.Errorf("%+v", o)
		}
		if s := m.ProbeResults(); len(s) != 0 {
			t.Errorf("reported %+v", s)
		}
		if s := m.Stats("h1"); s.Skip != 2 || s.Total != 2 || s.Fail != 0 || s.LastSkip.IsZero() {
			t.Errorf("%+v", s)
		}
	})
}

func TestMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	m, err := newMetrics(reg)
	if err != nil {
		t.Fatal(err)
	}
	m.observe(map[string]cluster.Observation{
		"p": {Alive: true, Ready: true, Role: cluster.RolePrimary},
		"s": {Alive: true, Ready: true, Role: cluster.RoleStandby, LagBytes: 5, LagSeconds: 2.5},
		"d": {},
	})
	m.observe(map[string]cluster.Observation{"s2": {Ready: true, Role: cluster.RoleStandby}})
	m.observe(map[string]cluster.Observation{"s2": {}})
	all, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for _, f := range all {
		for _, x := range f.GetMetric() {
			got[fmt.Sprintf("%s{%s}", f.GetName(), x.GetLabel()[0].GetValue())] = x.GetGauge().GetValue()
		}
	}
	want := map[string]float64{
		"pgproxy_backend_up{p}": 1, "pgproxy_backend_up{s}": 1, "pgproxy_backend_up{d}": 0, "pgproxy_backend_up{s2}": 0,
		"pgproxy_backend_primary{p}": 1, "pgproxy_backend_primary{s}": 0, "pgproxy_backend_primary{d}": 0, "pgproxy_backend_primary{s2}": 0,
		"pgproxy_replication_lag_bytes{s}": 5, "pgproxy_replication_lag_seconds{s}": 2.5,
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}
