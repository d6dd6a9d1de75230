package member

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestStalledSystemdDoesNotBlock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	// Closing the socket fails a write that has no deadline.
	defer time.AfterFunc(time.Minute, func() { _ = systemd.Close() }).Stop()
	t.Setenv("NOTIFY_SOCKET", path)
	for err == nil { // the socket holds net.unix.max_dgram_qlen messages
		err = NotifySystemd("STATUS=unread")
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("NotifySystemd() = %v, want a timeout", err)
	}
}
