package room

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRefusalsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := New(Deps{})
		for i, step := range []struct {
			request string
			want    int
		}{{`{"refused": 2, "future": 1}`, 2}, {`{"refused": 1}`, 3}, {`{}`, 3}, {`{}`, 0}, {`{"refused": 1}`, 1}} {
			if err := k.Answer(t.Context(), []byte(step.request)); err != nil {
				t.Fatal(err)
			}
			if n, _ := k.Refused(); n != step.want {
				t.Errorf("step %d: Refused() = %d, want %d", i, n, step.want)
			}
			<-time.After(refusalsKept / 2)
		}
	})
}
