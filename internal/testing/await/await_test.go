package await

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

func TestPoll(t *testing.T) {
	errDown := errors.New("h1 is down")
	// until returns a check that fails until d has passed, and then returns the result of then.
	until := func(d time.Duration, then func(context.Context) error) func(context.Context, time.Duration) error {
		return func(ctx context.Context, waited time.Duration) error {
			if waited < d {
				return errDown
			}
			return then(ctx)
		}
	}
	result := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	hang := func(ctx context.Context) error { <-ctx.Done(); return errors.New("interrupted") }
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		check    func(context.Context, time.Duration) error
		opts     []Option
		deadline time.Duration // of the caller's context
		from, to time.Duration // bounds of the duration of the wait
		checks   int           // upper bound of the number of checks
		want     string        // the end of the error
		late     bool
	}{
		"at once":       {check: until(0, result(nil)), checks: 1},
		"short wait":    {check: until(8*ms, result(nil)), from: 8 * ms, to: 10 * ms, checks: 10},
		"long wait":     {check: until(time.Minute, result(nil)), from: time.Minute, to: time.Minute + 50*ms, checks: 1230},
		"fixed pause":   {check: until(ms, result(nil)), opts: []Option{Every(time.Second)}, from: time.Second, to: time.Second, checks: 2},
		"default limit": {check: until(time.Hour, nil), from: 3 * time.Minute, to: 3 * time.Minute, checks: 3630, want: "h1 is down", late: true},
		"longer limit":  {check: until(time.Hour, nil), opts: []Option{Limit(4 * time.Minute)}, from: 4 * time.Minute, to: 4 * time.Minute, checks: 4830, want: "h1 is down", late: true},
		"hanging check": {check: until(ms, hang), opts: []Option{Limit(time.Second)}, from: time.Second, to: time.Second, checks: 2, want: "h1 is down", late: true},
		"wrong state":   {check: until(ms, result(late.Wrong(errors.New("two primaries")))), opts: []Option{Limit(time.Second)}, from: time.Second, to: time.Second, checks: 50, want: "two primaries"},
		"stop":          {check: until(ms, result(Stop(errors.New("h1 has exited")))), from: ms, to: ms, checks: 2, want: "h1 has exited"},
		"context ends":  {check: until(time.Hour, nil), deadline: time.Second, from: time.Second, to: time.Second, checks: 50, want: "context deadline exceeded: h1 is down"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				if tt.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, tt.deadline)
					defer cancel()
				}
				began, checks := time.Now(), 0
				err := Poll(ctx, "h1 is up", func(ctx context.Context) error {
					checks++
					return tt.check(ctx, time.Since(began))
				}, tt.opts...)
				if took := time.Since(began); took < tt.from || took > tt.to || checks > tt.checks {
					t.Errorf("Poll took %v and %d checks, want %v to %v and at most %d", took, checks, tt.from, tt.to, tt.checks)
				}
				if text := fmt.Sprint(err); (err == nil) != (tt.want == "") || err != nil && (!strings.Contains(text, "wait until h1 is up") || !strings.HasSuffix(text, tt.want)) {
					t.Errorf("Poll = %v, want the awaited state and the result %q", err, tt.want)
				}
				if late.Only(err) != tt.late {
					t.Errorf("late.Only(%v) = %t, want %t", err, !tt.late, tt.late)
				}
			})
		})
	}
}

func TestEqual(t *testing.T) {
	for got, want := range map[string]string{"up": "<nil>", "": `got "", want "up"`} {
		if err := Equal(got, "up"); fmt.Sprint(err) != want {
			t.Errorf("Equal(%q, up) = %v, want %s", got, err, want)
		}
	}
}

// endedTest records how a wait ends a test.
type endedTest struct{ how string }

func (*endedTest) Helper()             {}
func (e *endedTest) Attr(k, _ string)  { e.how += k + " " }
func (e *endedTest) Fatal(args ...any) { e.how += "fatal: " + fmt.Sprint(args...); runtime.Goexit() }
func (e *endedTest) Skip(args ...any)  { e.how += "skip: " + fmt.Sprint(args...); runtime.Goexit() }

func TestTrue(t *testing.T) {
	const missed = "not within 1s: wait until h1 is up: context deadline exceeded: the condition is false"
	for _, tt := range []struct {
		secondTry string
		condition bool
		want      string
	}{
		{"", true, ""},
		{"", false, "fatal: " + missed},
		{"1", false, "late skip: " + missed},
	} {
		t.Setenv(late.Variable, tt.secondTry)
		t.Setenv(late.OneTryVariable, "")
		synctest.Test(t, func(t *testing.T) {
			var e endedTest
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				True(&e, "h1 is up", func() bool { return tt.condition }, Limit(time.Second))
			}()
			if <-ended; e.how != tt.want {
				t.Errorf("True(%t) with %s=%q ended the test with %q, want %q", tt.condition, late.Variable, tt.secondTry, e.how, tt.want)
			}
		})
	}
}
