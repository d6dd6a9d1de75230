package cpulimit

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestOrder(t *testing.T) {
	for _, c := range []struct {
		name, left, canceled, begun string
		work                        time.Duration
		want                        string
	}{
		{name: "patient clients", want: "abcdef"},
		{name: "begun work overtakes the queue", begun: "f", want: "afbcde"},
		{name: "canceled", canceled: "ac", want: "bdef"},
		{name: "the competing client leaves", left: "a", want: "bcdef"},
		{name: "clients give up", left: "bc", want: "afed"},
		{name: "the order returns", left: "b", work: newestFirstTime, want: "afcde"},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, got := New(1), ""
			l.slots <- struct{}{}
			var all sync.WaitGroup
			short, cancel := context.WithCancel(t.Context())
			for name := range strings.SplitSeq("abcdef", "") {
				ctx, want := t.Context(), error(nil)
				if strings.Contains(c.left, name) {
					ctx, want = WithClient(ctx, func() bool { return true }), ErrLeft
				} else if strings.Contains(c.canceled, name) {
					ctx, want = short, context.Canceled
				}
				all.Go(func() {
					var err error
					if name == c.begun {
						err = (&Conn{limiter: l, ctx: ctx, begun: true}).acquire()
					} else {
						err = l.Acquire(ctx)
					}
					if !errors.Is(err, want) {
						t.Errorf("%s: client %s got %v, want %v", c.name, name, err, want)
					}
					if err == nil {
						got += name
						<-time.After(c.work + time.Millisecond)
						l.Release()
					}
				})
				synctest.Wait()
			}
			cancel()
			synctest.Wait()
			if got != "" || !l.Backlogged() {
				t.Errorf("%s: without a slot, %q ran and Backlogged() = %v, want none and true", c.name, got, l.Backlogged())
			}
			l.Release()
			all.Wait()
			if got != c.want || l.Backlogged() || l.Acquire(t.Context()) != nil {
				t.Errorf("%s: the order is %s, want %s and an idle limiter", c.name, got, c.want)
			}
		})
	}
}
