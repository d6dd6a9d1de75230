package watchdog

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
)

func TestOperate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.members["h2"].deps.Operate = func(_ context.Context, verb string, order json.RawMessage) (json.RawMessage, error) {
			if verb != "echo" {
				return nil, errors.New("no such verb")
			}
			return order, nil
		}
		g.start()
		g.leader()
		h1 := g.members["h1"]
		for _, m := range g.members { // the recipient must know the caller as a member
			g.until(m.name+" knows the others", func() bool { return len(m.Voters()) == 3 })
		}
		if answer, err := h1.Operate(t.Context(), "h2", "echo", json.RawMessage(`{"a":1}`)); err != nil || string(answer) != `{"a":1}` {
			t.Errorf("%s, %v", answer, err)
		}
		if _, err := h1.Operate(t.Context(), "h2", "sing", nil); err == nil || !strings.Contains(err.Error(), "no such verb") {
			t.Errorf("the member's error is lost: %v", err)
		}
		if _, err := h1.Operate(t.Context(), "h3", "echo", nil); err == nil {
			t.Error("a member answers that has nobody to do so")
		}
		if _, err := h1.Operate(t.Context(), "h9", "echo", nil); !errors.Is(err, ErrNotMember) {
			t.Errorf("a stranger is asked: %v", err)
		}
	})
}
