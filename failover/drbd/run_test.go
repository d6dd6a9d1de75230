package drbd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestExecute(t *testing.T) {
	if out, err := Execute(t.Context(), "sh", "-c", "echo out; echo err >&2"); err != nil || out != "out\nerr\n" {
		t.Errorf("got %q, %v", out, err)
	}
	_, err := Execute(t.Context(), "sh", "-c", "echo Multiple primaries >&2; exit 11")
	if exit, ok := errors.AsType[*ExitError](err); !ok || exit.Code != codeRefused || !strings.Contains(err.Error(), "exit status 11: Multiple primaries") {
		t.Errorf("got %v, want the exit status and what was printed", err)
	}
	if _, err := Execute(t.Context(), "no-such-program"); err == nil || !strings.Contains(err.Error(), "no-such-program") {
		t.Errorf("got %v, want an error that names the program", err)
	}
}

// TestExecuteIsBounded checks that Execute returns when its context ends, even if the process does not exit.
func TestExecuteIsBounded(t *testing.T) {
	ctx, cancel := context.WithTimeoutCause(t.Context(), 50*time.Millisecond, errors.New("too long"))
	defer cancel()
	if _, err := Execute(ctx, "sleep", "60"); err == nil || !strings.Contains(err.Error(), "sleep 60 did not finish: too long") {
		t.Errorf("got %v, want an error that says for whom nobody waits", err)
	}
}
