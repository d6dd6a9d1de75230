package hook

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestCommandEndsWithItsChildren lets a child of the command hold a FIFO open, which therefore reaches its end
// only when that child is gone.
func TestCommandEndsWithItsChildren(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c := Config{Command: []string{"sh", "-c", `sleep 60 >"$0" & wait`, fifo}, Timeout: time.Minute}
	result := make(chan error)
	go func() { result <- c.call(ctx, nil) }()
	f, err := os.Open(fifo)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cancel()
	if <-result == nil {
		t.Error("a killed command has succeeded")
	}
	if err := f.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(f); err != nil {
		t.Errorf("the child is still running: %v", err)
	}
}
